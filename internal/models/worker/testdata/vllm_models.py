"""Prepares the models of `make test-vllm` in the directory given.

instruct and pretrained are two full fine-tunes: different weights with the same configuration, tokenizer and chat
template. adapter1 and adapter2 are random LoRA adapters for them.
"""

import json
import shutil
import sys
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download
from safetensors.numpy import save_file

PRETRAINED = "HuggingFaceTB/SmolLM2-135M"
INSTRUCT = "HuggingFaceTB/SmolLM2-135M-Instruct"
LAYERS, WIDTH, RANK = 30, 576, 4

out = Path(sys.argv[1])
for name, weights in ("instruct", INSTRUCT), ("pretrained", PRETRAINED):
    (out / name).mkdir(parents=True, exist_ok=True)
    for file in "config.json", "generation_config.json", "tokenizer.json", "tokenizer_config.json":
        shutil.copyfile(hf_hub_download(INSTRUCT, file), out / name / file)
    shutil.copyfile(hf_hub_download(weights, "model.safetensors"), out / name / "model.safetensors")

for seed in 1, 2:
    random = np.random.default_rng(seed)
    tensors = {}
    for layer in range(LAYERS):
        for half, shape in ("A", (RANK, WIDTH)), ("B", (WIDTH, RANK)):
            key = f"base_model.model.model.layers.{layer}.self_attn.o_proj.lora_{half}.weight"
            tensors[key] = random.normal(0, 0.15, shape).astype(np.float32)
    adapter = out / f"adapter{seed}"
    adapter.mkdir(exist_ok=True)
    save_file(tensors, adapter / "adapter_model.safetensors")
    config = {"peft_type": "LORA", "r": RANK, "lora_alpha": RANK, "target_modules": ["o_proj"], "bias": "none"}
    (adapter / "adapter_config.json").write_text(json.dumps(config))

# Random weights in bfloat16, which is the upper half of a float32, under the same header.
shutil.copytree(out / "instruct", out / "noise", dirs_exist_ok=True)
with open(out / "noise" / "model.safetensors", "r+b") as noise:
    start = 8 + int.from_bytes(noise.read(8), "little")
    values = np.random.default_rng(0).standard_normal((noise.seek(0, 2) - start) // 2, np.float32) / 10
    noise.seek(start)
    noise.write((values.view(np.uint32) >> 16).astype(np.uint16).tobytes())
