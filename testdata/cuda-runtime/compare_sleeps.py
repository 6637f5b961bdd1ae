"""usage: compare_sleeps.py TEMPORARY_DIR TOKENIZER_DIR, with the stand-in and copyonce.py on PYTHONPATH

Takes vLLM through the same drawn steps with its stock sleep, with gpupool's, and with mutations of that.
"""

import ctypes
import hashlib
import importlib
import itertools
import os
import random
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from make_model import SHAPES, write_adapter, write_model

STEPS = ["sleep"] * 3 + ["sleep in stages", "sleep while half awake", "level 2", "reload", "takeover", "adapter", "stray write"]
State = dict[str, bytes]


def digest(address: int, size: int) -> bytes:
    return hashlib.sha1((ctypes.c_char * size).from_address(address)).digest()


class Engine:
    def __init__(self, temp: Path, tokenizer: Path) -> None:
        os.environ["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
        self.models = [write_model(SHAPES["small"], temp / f"model-{i}", tokenizer) for i in range(3)]
        self.adapters = [write_adapter(SHAPES["small"], temp / f"adapter-{i}") for i in range(3)]
        self.llm = importlib.import_module("vllm").LLM(
            self.models[0], enable_sleep_mode=True, sleep_mode_offload_cudagraph=True, worker_extension_cls="copyonce.Extension",
            enable_lora=True, max_model_len=256, max_num_seqs=2, kv_cache_memory_bytes=64 << 20,
        )
        self.worker = self.llm.collective_rpc(lambda wrapper: wrapper.worker)[0]
        self.allocator = self.worker.sleep_mode_backend._get_allocator()
        self.ids = itertools.count(1)

    def state(self) -> State:
        """Hashes every parameter, buffer and adapter slot."""
        model = self.worker.get_model()
        tensors = dict(model.named_parameters()) | dict(model.named_buffers())
        for name, module in model.named_modules():
            if name.endswith("down_proj"):
                tensors |= {name + ".lora_a": module.lora_a_stacked[0], name + ".lora_b": module.lora_b_stacked[0]}
        return {name: digest(t.untyped_storage().data_ptr(), t.untyped_storage().nbytes()) for name, t in tensors.items()}

    def step(self, step: str, rng: random.Random) -> None:
        if step == "sleep":
            self.llm.sleep(1)
            self.llm.wake_up()
        elif step == "sleep while half awake":
            self.worker.sleep(1)
            self.worker.wake_up(["kv_cache"])
            self.worker.sleep(1)
            self.worker.wake_up()
        elif step in ("sleep in stages", "level 2"):
            self.llm.sleep(2 if step == "level 2" else 1)
            self.llm.wake_up(["weights"])
            if step == "level 2":
                self.llm.collective_rpc("reload_weights")
            self.llm.wake_up()
        elif step in ("reload", "takeover"):
            self.llm.collective_rpc("reload_weights", kwargs={"weights_path": rng.choice(self.models) if step == "takeover" else None})
        elif step == "adapter":
            n = next(self.ids)
            self.llm.llm_engine.add_lora(importlib.import_module("vllm.lora.request").LoRARequest(str(n), n, rng.choice(self.adapters)))
        else:  # This is what a kernel could do without Python's knowledge.
            for parameter in self.worker.get_model().parameters():
                ctypes.c_uint8.from_address(parameter.data_ptr() + rng.randrange(parameter.nbytes)).value ^= 1

    def run(self, steps: list[str]) -> Iterator[State]:
        rng = random.Random(0)
        for step in "takeover", "adapter":  # Every run begins in the same state.
            self.step(step, rng)
        for step in steps:
            self.step(step, rng)
            yield self.state()


def spoil_host_buffer(engine: Engine) -> None:
    """Flips a bit of the weights' copy while a request is paused. The wake must fail, and leave it paused."""
    llm = engine.llm.llm_engine
    llm.add_request("waiting", "Hello.", importlib.import_module("vllm").SamplingParams(max_tokens=4))
    llm.engine_core.engine_core.sleep(1, "keep")
    address, pieces = next(iter(engine.worker.gpupool_sleep.pieces.items()))
    byte = ctypes.c_uint8.from_address(pieces[0].host.data_ptr())
    byte.value ^= 1
    for attempt in "first", "second":
        try:
            engine.llm.wake_up()
        except RuntimeError as error:
            outputs = [output for _ in range(8) for output in llm.step()]
            print(f"RESULT a spoilt host buffer, {attempt} wake: {error}; {len(outputs)} outputs")
            assert "the weights differ" in str(error) and not outputs
        else:
            raise AssertionError("it woke with spoilt weights")

    byte.value ^= 1
    ctypes.c_uint8.from_address(address).value ^= 1
    engine.llm.wake_up()
    assert [output for _ in range(8) for output in llm.step()], "the same steps must give tokens after a good wake"


def main() -> None:
    engine, copyonce = Engine(Path(sys.argv[1]), Path(sys.argv[2])), importlib.import_module("copyonce")
    steps = random.Random(1).choices(STEPS, k=50)
    assert set(steps) == set(STEPS)
    copied: list[int] = []
    stock_copy = engine.allocator._copy

    def counting_copy(src_ptr: int, dst_ptr: int, nbytes: int) -> None:
        copied.append(nbytes * (src_ptr in engine.allocator.pointer_to_data))
        stock_copy(src_ptr, dst_ptr, nbytes)

    with mock.patch.object(engine.allocator, "_create_and_map", lambda other: None):
        assert "internals differ" in engine.worker.gpupool_copy_once()
    engine.allocator._copy = counting_copy
    stock = list(engine.run(steps))
    stock_bytes = sum(copied)
    print(f"RESULT {dict(Counter(steps))}, {len(stock[0])} tensors; the stock sleep copied {stock_bytes >> 20} MiB")

    def compare(name: str, want_equal: bool) -> None:
        copied.clear()
        differences = (f"{key} differs at step {i}" for i, got in enumerate(engine.run(steps)) for key in got if got[key] != stock[i][key])
        verdict = next(differences, "equal")
        print(f"RESULT {name}: {verdict}; copied {sum(copied) >> 20} MiB")
        assert (verdict == "equal") == want_equal

    verdict = engine.worker.gpupool_copy_once()
    assert verdict == "on", verdict
    link = engine.worker.gpupool_sleep.link
    save = link.save
    link.save = lambda pieces: (copied.extend(len(piece.weights) for piece in pieces), save(pieces))
    compare("copy once", True)
    assert sum(copied) < stock_bytes
    spoil_host_buffer(engine)

    with mock.patch.object(copyonce, "checksums", lambda storages: [0] * len(storages)):
        compare("mutation, no checksums", False)

    slot = engine.worker.get_model().model.layers[0].mlp.down_proj.lora_a_stacked[0].data_ptr()
    allocation = max(at for at in engine.allocator.pointer_to_data if at <= slot)
    contents = copyonce.CopyOnce.contents

    def with_adapter(self: Any) -> Any:
        return contents(self) | {allocation: []}

    with mock.patch.object(copyonce.CopyOnce, "contents", with_adapter):
        compare("mutation, one adapter's allocation is taken as unchanged", False)
    with mock.patch.object(copyonce, "checksums", side_effect=RuntimeError("injected")):
        compare("checksums fail", True)


if __name__ == "__main__":
    main()
