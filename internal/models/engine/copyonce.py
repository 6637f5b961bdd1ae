"""A worker extension for vLLM, with which a sleep copies only the weights that have changed.

vLLM fills its host buffers again at each sleep (device_allocator/cumem.py). This keeps a copy of its own for each
allocation that holds only large parameters, and has vLLM discard those. The copy is made again only if something has
reloaded them, or their checksums have changed. A wake restores each allocation while vLLM maps the next. Buffers, adapters
and small scales are always copied, by vLLM's own code, as is all the rest of a sleep and a wake.

Every wake compares the checksums again, and fails if they differ.

It is not a --sleep-mode-backend, because vLLM offloads CUDA graphs only under its default one (config/vllm.py).
Nothing is imported or changed before gpupool calls the extension, so it cannot fail a start.
"""

# An engine of unknown version may have a Python as old as 3.8.
from __future__ import annotations

import importlib
import inspect
import os
import sys
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any

# These have run in `make test-cuda`.
QUANTIZATIONS = (None, "fp8", "auto_awq")

# Copying the smaller parameters takes less time than checking them.
LARGE_BYTES = 1 << 20

if TYPE_CHECKING:
    # The address, size and checksum of each tensor in an allocation.
    Contents = list[tuple[int, int, int]]


def checksums(storages: list[Any]) -> list[int]:
    """Sums the 64-bit words of each storage on its GPU, whose memory is tens of times faster than its link to the host."""
    if not storages:
        return []
    torch = importlib.import_module("torch")
    torch.cuda.synchronize()  # A copy may be under way on another stream.
    sums = torch.zeros(len(storages), dtype=torch.int64, device="cpu").to(storages[0].device)
    for i, storage in enumerate(storages):
        torch.sum(sums.new_empty(0).set_(storage), 0, out=sums[i])
    return list(sums.tolist())


def addresses(allocations: dict[int, Contents]) -> list[int]:
    return [address for held in allocations.values() for address, _, _ in held]


class CopyOnce:
    def __init__(self, worker: Any) -> None:
        """Raises an error unless vLLM is as expected. It changes nothing."""
        self.worker, self.backend = worker, worker.sleep_mode_backend
        self.allocator = self.backend._get_allocator()
        self.stock_suspend, self.stock_resume, self.stock_map = self.backend.suspend, self.backend.resume, self.allocator._create_and_map
        self.writers = {name: getattr(worker, name) for name in ("reload_weights", "reset_weights")}
        self.pieces: dict[int, list[Any]] = {}  # by a tensor's address: its copy
        self.saved: dict[int, Contents] = {}  # by allocation: what those copies hold, as far as they are trusted
        self.unchecked: dict[int, Contents] = {}  # what the last sleep took away, and no wake has been seen to restore
        self.failed = False

        found = [type(self.backend).__name__, type(self.allocator).__name__]
        for method in self.stock_suspend, self.stock_resume, self.stock_map:
            found += inspect.signature(method).parameters
        if found != ["CuMemBackend", "CuMemAllocator", "discardable", "tags", "allocation_handle"]:
            raise TypeError(f"unexpected interface {found}")
        self.contents()
        self.hostcopy = importlib.import_module("gpupool_hostcopy")
        self.link = self.hostcopy.Link(sys.modules[type(self.allocator).__module__].libcudart.lib)
        self.packs = self.link.can_pack()

    def install(self) -> None:
        self.backend.suspend, self.backend.resume, self.allocator._create_and_map = self.suspend, self.resume, self.map
        for name, write in self.writers.items():
            setattr(self.worker, name, self.forgetting(write))

    def forgetting(self, write: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            self.saved = {}
            return write(*args, **kwargs)

        return wrapper

    def contents(self) -> dict[int, Contents]:
        """Describes the mapped allocations that hold only large parameters."""
        storages = (parameter.untyped_storage() for parameter in self.worker.get_model().parameters())
        large = {s.data_ptr(): s for s in storages if s.nbytes() >= LARGE_BYTES and s.nbytes() % 8 == 0}
        tensors = {}
        for pool, _ in self.allocator.allocator_and_pools["weights"]:
            for allocation in pool.snapshot():
                data = self.allocator.pointer_to_data.get(allocation["address"])
                live = [block["address"] for block in allocation["blocks"] if block["state"] != "inactive"]
                # A pool still lists the empty allocations that vLLM has released, whose addresses may be in use again.
                if data and not data.is_asleep and live and all(address in large for address in live):
                    tensors[allocation["address"]] = live
        sums = iter(checksums([large[address] for live in tensors.values() for address in live]))
        return {at: [(address, large[address].nbytes(), next(sums)) for address in live] for at, live in tensors.items()}

    def save(self, stale: list[int]) -> None:
        """Copies the tensors at these addresses."""
        torch = importlib.import_module("torch")
        for parameter in self.worker.get_model().parameters() if stale else ():
            storage = parameter.untyped_storage()
            if storage.data_ptr() in stale and storage.data_ptr() not in self.pieces:
                weights = torch.empty(0, dtype=torch.uint8, device=parameter.device).set_(storage)
                self.pieces[storage.data_ptr()] = self.hostcopy.split(weights, self.packs and parameter.dtype == torch.bfloat16)
        self.link.save([piece for address in stale for piece in self.pieces[address]])

    def keep_only(self, kept: dict[int, Contents]) -> None:
        self.pieces = {address: self.pieces[address] for address in addresses(kept) if address in self.pieces}

    def suspend(self, discardable: Collection[int] = ()) -> None:
        # A wake of the KV cache alone leaves the weights asleep. Of the others, no copy is trusted until this sleep has ended.
        asleep = {at: held for at, held in self.unchecked.items() if self.allocator.pointer_to_data[at].is_asleep}
        saved, self.saved = self.saved, {}
        present: dict[int, Contents] = {}
        try:
            if asleep != self.unchecked:
                raise RuntimeError("the last wake was not checked")
            if not discardable and not self.failed:  # Level 2 discards the parameters, and frees their copies.
                present = self.contents()
                self.keep_only({**asleep, **present})
                self.save(addresses({at: held for at, held in present.items() if saved.get(at) != held}))
        except Exception as error:  # noqa: BLE001 (Whatever went wrong, copying everything is right.)
            self.failed, present = True, {}
            print(f"gpupool: using the stock sleep, because saving the weights raised {error!r}", file=sys.stderr, flush=True)
        self.unchecked = {**asleep, **present}
        self.keep_only(self.unchecked)
        self.stock_suspend({*discardable, *addresses(present)})
        self.saved = self.unchecked

    def map(self, allocation_handle: Any) -> None:
        self.stock_map(allocation_handle)
        _, _, at, _ = allocation_handle
        for address, _, _ in self.unchecked.get(at, ()):
            for piece in self.pieces[address]:
                self.link.begin_restore(piece)

    def resume(self, tags: list[str] | None = None) -> None:
        """An error here leaves vLLM's scheduler paused, so no request runs (wake_up in v1/engine/core.py)."""
        self.stock_resume(tags)
        self.link.finish_restore()
        if self.unchecked and (tags is None or "weights" in tags):
            present = self.contents()
            if wrong := sum(present.get(at) != held for at, held in self.unchecked.items()):
                raise RuntimeError(f"the weights differ after the wake, in {wrong} of {len(self.unchecked)} allocations")
            self.unchecked = {}


class Extension:
    """vLLM makes this a base class of its worker, so that /collective_rpc reaches the methods (v1/worker/worker_base.py)."""

    def gpupool_copy_once(self: Any) -> str:
        """Returns "on", or why the stock sleep stays."""
        try:
            if self.model_config.quantization not in QUANTIZATIONS:
                return f"its quantization {self.model_config.quantization} is untested"
            if not hasattr(self, "gpupool_sleep"):  # A start that was suspended may call twice.
                self.gpupool_sleep = CopyOnce(self)
                self.gpupool_sleep.install()
        except Exception as error:  # noqa: BLE001 (An exception in a call could end the engine.)
            return f"its internals differ: {error!r}"
        return "on"

    def gpupool_try_loader(self: Any, loader: str, io_depth: str) -> None:
        """Reloads the weights with another --load-format, once. It is here because vLLM takes only one extension."""
        os.environ.setdefault("INSTANTTENSOR_IO_DEPTH", io_depth)
        # These are the limits of prepareVLLMLoader, which explains them.
        chunk_bytes = -(-int(os.environ.get("INSTANTTENSOR_CHUNK_SIZE") or 8 << 20) // 65536) * 65536
        os.environ.setdefault("INSTANTTENSOR_BUFFER_SIZE", str(int(os.environ["INSTANTTENSOR_IO_DEPTH"]) * chunk_bytes))
        os.environ.setdefault("INSTANTTENSOR_MAX_FREE_MEM_USAGE", "1")
        config = self.vllm_config.load_config
        own, config.load_format = config.load_format, loader
        try:
            self.reload_weights()
        finally:
            config.load_format = own
