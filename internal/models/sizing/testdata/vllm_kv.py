"""Asks the installed vLLM how much KV cache one request of a full context needs.

Usage: vllm_kv.py vllm_kv.jsonl. Each line has a configuration, typed from a model's published shape, and
perhaps engine options. The script fills in context_tokens and kv_bytes. It builds each model on PyTorch's
meta device, so it needs neither weights nor a GPU, and then does what vLLM does before it allocates the cache.
"""

import json
import sys
import tempfile
from pathlib import Path
from typing import Any

import torch
import vllm
from vllm.config import set_current_vllm_config
from vllm.distributed import (
    destroy_model_parallel,
    ensure_model_parallel_initialized,
    init_distributed_environment,
)
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader.utils import initialize_model
from vllm.model_executor.models import registry
from vllm.platforms import current_platform
from vllm.utils.torch_utils import set_default_torch_dtype
from vllm.v1.core import kv_cache_utils

H100_BATCH_TOKENS = 8192  # the default of `vllm serve` there, which a CPU would not choose
BATCHES_IN_FLIGHT = 2  # with asynchronous scheduling, which is the default on GPUs


def ask(row: dict[str, Any], directory: Path) -> dict[str, Any]:
    (directory / "config.json").write_text(json.dumps(row["config"]))
    config = EngineArgs(
        model=str(directory),
        skip_tokenizer_init=True,
        enforce_eager=True,
        language_model_only=True,
        block_size=16,
        max_model_len=row.get("max_model_len"),
        kv_cache_dtype=row.get("kv_cache_dtype", "auto"),
    ).create_engine_config()
    type(config).max_in_flight_tokens = BATCHES_IN_FLIGHT * row.get("max_num_batched_tokens", H100_BATCH_TOKENS)
    with set_current_vllm_config(config):
        if not torch.distributed.is_initialized():
            init_distributed_environment(1, 0, f"file://{directory}/rendezvous", 0, "gloo")
        destroy_model_parallel()  # Models with experts need other groups.
        ensure_model_parallel_initialized(1, 1)
        with set_default_torch_dtype(config.model_config.dtype), torch.device("meta"):
            initialize_model(config)
        current_platform.update_block_size_for_backend(config)
        specs = {}
        for name, layer in config.compilation_config.static_forward_context.items():
            has_own_cache = hasattr(layer, "get_kv_cache_spec") and not getattr(layer, "kv_sharing_target_layer_name", None)
            if has_own_cache and getattr(layer, "attn_type", "") != "encoder_only":
                specs[name] = layer.get_kv_cache_spec(config)
        config.cache_config.kv_cache_layout = "LBHNC"
        groups = kv_cache_utils.get_kv_cache_groups(config, specs)
        size = kv_cache_utils._max_memory_usage_bytes_from_groups(config, groups)
    return {"vllm": vllm.__version__, "context_tokens": config.model_config.max_model_len, "kv_bytes": size}


def main() -> None:
    # With these instructions vLLM widens Mamba's state to float32 and chooses other kernels (platforms/cpu.py).
    # The answers stand for a GPU, so they must not depend on the processor that computes them.
    torch.cpu._is_avx512_bf16_supported = lambda: False
    torch.cpu._is_amx_tile_supported = lambda: False
    # vLLM inspects each architecture in a new Python, to keep CUDA out of this one. That takes half a minute each.
    registry._run_in_subprocess = lambda inspect: inspect()
    path = Path(sys.argv[1])
    rows = [json.loads(line) for line in path.read_text().splitlines()]
    with tempfile.TemporaryDirectory() as root:
        for row in rows:
            row.update(ask(row, Path(tempfile.mkdtemp(dir=root))))
            print(row["name"], row["context_tokens"], row["kv_bytes"], flush=True)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


if __name__ == "__main__":
    main()
