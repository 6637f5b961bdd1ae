"""Loads the stand-in libraries, and supplies the few results of kernels that Python reads. For tests only."""

import ctypes
import gc
import importlib.machinery
import mmap
import os
import sys
import time
import types
import zlib
from collections.abc import Callable
from typing import Any

HERE = os.path.dirname(__file__)

# PyTorch's RPATH outranks LD_LIBRARY_PATH, but not a library that is already loaded.
for soname in "libcuda.so.1", "libcudart.so.13", "libcublasLt.so.13", "libcublas.so.13", "libnccl.so.2":
    ctypes.CDLL(os.path.join(HERE, soname), ctypes.RTLD_GLOBAL)

# vLLM and InstantTensor take the first libcudart in their memory map, and other packages bring NVIDIA's. A page at a low
# address puts this one first.
with open(os.path.join(HERE, "libcudart.so.13"), "rb") as runtime:
    ctypes.CDLL(None).mmap(ctypes.c_void_p(1 << 36), ctypes.c_size_t(1), mmap.PROT_READ, mmap.MAP_PRIVATE, runtime.fileno(), ctypes.c_long(0))

gc.set_threshold(100_000)  # Only saves time: imports trigger fewer collections.

Patch = Callable[[Any], None]
PATCHES: dict[str, Patch] = {}


def after_import(name: str) -> Callable[[Patch], Patch]:
    return lambda patch: PATCHES.setdefault(name, patch)


class Finder:
    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> Any:
        spec: Any = importlib.machinery.PathFinder.find_spec(name, path) if name in PATCHES else None
        if spec:
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (execute(module), PATCHES[name](module))
        return spec


sys.meta_path.insert(0, Finder)


@after_import("triton.runtime.jit")
def skip_triton(module: Any) -> None:
    """Only saves time: kernels that would do nothing are not compiled."""
    if not os.getenv("CUDA_STANDIN_COMPILE"):
        kernel = types.SimpleNamespace(_init_handles=lambda: None, n_regs=32, n_spills=0, metadata=types.SimpleNamespace(shared=0))

        def run(*args: Any, **kwargs: Any) -> Any:
            if os.getenv("CUDA_STANDIN_BUILD_TRITON"):
                module.driver.active.get_current_device()  # As in the real method, this first compiles backends/nvidia/driver.c.
            return kernel

        module.JITFunction.run = run


@after_import("vllm.v1.kv_offload.cpu.shared_offload_region")
def skip_prefault(module: Any) -> None:
    """Only saves RAM: the KV cache in host memory gets no pages."""
    if os.getenv("CUDA_STANDIN_THIN"):
        module._MADV_POPULATE_WRITE = 0  # MADV_NORMAL


@after_import("gpupool_hostcopy")
def skip_touching(module: Any) -> None:
    """Only saves RAM: the copy of the weights gets pages only where something is written."""
    if os.getenv("CUDA_STANDIN_THIN"):
        module.huge_pages = lambda size: mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)


@after_import("vllm.lora.ops.triton_ops.lora_kernel_metadata")
def supply_unique(module: Any) -> None:
    """A kernel would give the size of this result. Every batch now seems to use one adapter."""
    unique = module.torch.unique
    module.torch.unique = lambda x, *args, **kwargs: unique(x.flatten()[:1].cpu() if x.is_cuda else x, *args, **kwargs)


@after_import("vllm.device_allocator.cumem")
def supply_sums(module: Any) -> None:
    """Where weights have their contents, the CPU computes the sums that gpupool uses as checksums."""
    torch, original = module.torch, module.torch.sum

    def total(x: Any, *args: Any, **kwargs: Any) -> Any:
        result = original(x, *args, **kwargs)
        if "out" in kwargs and x.is_cuda and x.dtype == torch.int64:
            result.copy_(original(x.cpu(), *args))
        return result

    if not os.getenv("CUDA_STANDIN_THIN"):
        torch.sum = total


def fingerprint(runner: Any) -> int:
    """Hashes the start of the embedding table. That is copied, whereas a kernel may repack other weights."""
    if not hasattr(runner, "standin_table"):
        runner.standin_table = next(m for m in runner.model.modules() if type(m).__name__ == "VocabParallelEmbedding")
    return zlib.crc32(ctypes.string_at(runner.standin_table.weight.data_ptr(), 1024))


@after_import("vllm.v1.worker.gpu.pool.pooling_runner")
def supply_embeddings(module: Any) -> None:
    """An embedding depends only on the weights in device memory."""
    torch, original = module.torch, module.PoolingRunner.pool

    def pool(self: Any, *args: Any) -> Any:
        result = original(self, *args)
        for row in result[0]:
            if row is not None:
                row.copy_(torch.randn(row.shape, generator=torch.Generator().manual_seed(fingerprint(self))).to(row.dtype))
        return result

    module.PoolingRunner.pool = pool


@after_import("vllm.v1.worker.gpu.model_runner")
def supply_tokens(module: Any) -> None:
    """A token depends on its position and on the weights in device memory, so lost weights or tokens change the text."""
    np, torch, original = sys.modules["numpy"], sys.modules["torch"], module.GPUModelRunner.sample

    def store(tensor: Any, values: Any) -> None:
        tensor.copy_(torch.tensor(np.broadcast_to(values, tensor.shape)).to(tensor.dtype).contiguous())

    def sample(self: Any, hidden_states: Any, batch: Any, *args: Any) -> Any:
        result = original(self, hidden_states, batch, *args)
        weights = fingerprint(self)
        n, output = batch.num_reqs, result[0]
        position = batch.num_computed_tokens_np[:n].astype(np.int64) + batch.num_scheduled_tokens[:n]
        tokens = (1000 + (weights + position) % 2000)[:, None]
        if period := int(os.getenv("CUDA_STANDIN_END_EVERY", "0")):
            tokens[position % period == 0] = self.model_config.hf_config.eos_token_id
        store(output.sampled_token_ids, tokens)
        store(output.num_sampled, position >= batch.prefill_len_np[:n])
        store(output.num_rejected, 0)
        if top := output.logprobs_tensors:
            rank = np.maximum(np.arange(top.logprobs.shape[1]) - 1, 0)
            store(top.logprob_token_ids, tokens + rank)
            store(top.logprobs, -0.1 - 3 * rank)
            store(top.selected_token_ranks, 1)
        time.sleep(float(os.getenv("CUDA_STANDIN_STEP_MS", "10")) / 1000)
        return result

    module.GPUModelRunner.sample = sample
