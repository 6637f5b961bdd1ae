"""usage: check_packing.py, with internal/models/engine on PYTHONPATH

Runs the kernels that pack weights in Triton's interpreter, on the CPU.
"""

import importlib
import os

import torch


def check_packing() -> None:
    os.environ["TRITON_INTERPRET"] = "1"
    packing = importlib.import_module("gpupool_packing")
    rows, random = 8, torch.Generator().manual_seed(1)
    normal = torch.randn(rows * packing.ROW_VALUES, generator=random)
    odd = torch.tensor([float("nan"), float("inf"), -float("inf"), -0.0, 1e-40, 3e38]).repeat(5)
    for name, values, packs in (
        ("normal", normal * 0.02, True),
        ("half of them zero", normal * (normal > 0), True),
        ("all zero", normal * 0, True),
        ("NaN, infinite and subnormal", torch.cat([odd, normal[len(odd) :]]), True),
        ("of every magnitude", normal * 2.0 ** torch.randint(-60, 60, normal.shape, generator=random), False),
    ):
        weights = values.bfloat16().view(torch.uint8)
        packed = packing.pack(weights)
        assert bool(packed) == packs, name
        if packed:
            restored, side = packed
            restored.view(rows, -1)[:, packing.PACKED_ROW_BYTES :] = 0xA5  # A wake does not copy these.
            packing.unpack(restored, side)
            assert torch.equal(restored, weights) and len(side) <= packing.side_bytes(rows), name
        print(f"RESULT {name}: {'restored equal' if packed else 'not packed'}")


if __name__ == "__main__":
    check_packing()
