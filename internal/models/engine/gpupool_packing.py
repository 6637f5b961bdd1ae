"""BF16 values in 12 bits, without loss, packed and unpacked on the GPU.

Nearly all weights of a tensor have one of 16 exponents. A value keeps its sign and mantissa in a byte, and its exponent
becomes an index of four bits into a table. The few values that this does not restore are listed as patches.

Values are packed in rows, and a packed row lies at the start of the row that it unpacks to. So a wake copies it to its
place and unpacks it there. That takes no staging buffer, and the link never waits for a kernel, which on a GPU that is
shared waits for its time slice.
"""

from __future__ import annotations

from typing import Any

import torch
import triton
import triton.language as tl

ROW_VALUES = 8192
ROW_BYTES, PACKED_ROW_BYTES = 2 * ROW_VALUES, 3 * ROW_VALUES // 2
PATCHES_PER_ROW = 12  # on average; weights that need more are not packed
TABLE_BYTES, PATCH_BYTES = 16, 6


@triton.jit  # type: ignore[untyped-decorator]
def pack_rows(values: tl.tensor, rows: tl.tensor, codes: tl.tensor, HALF: tl.constexpr) -> None:
    start, i = tl.program_id(0) * 2 * HALF, tl.arange(0, HALF)
    first, second = tl.load(values + start + i).to(tl.int32), tl.load(values + start + HALF + i).to(tl.int32)
    row = rows + 2 * start
    tl.store(row + i, (first >> 8 & 128 | first & 127).to(tl.uint8))
    tl.store(row + HALF + i, (second >> 8 & 128 | second & 127).to(tl.uint8))
    tl.store(row + 2 * HALF + i, tl.load(codes + (first >> 7 & 255)) | tl.load(codes + (second >> 7 & 255)) << 4)


@triton.jit  # type: ignore[untyped-decorator]
def unpack_rows(rows: tl.tensor, table: tl.tensor, HALF: tl.constexpr) -> None:
    row, i = rows + tl.program_id(0) * 4 * HALF, tl.arange(0, HALF)
    first, second = tl.load(row + i).to(tl.int32), tl.load(row + HALF + i).to(tl.int32)
    codes = tl.load(row + 2 * HALF + i).to(tl.int32)
    tl.debug_barrier()  # Every thread has read its part of the row before any overwrites it.
    values = row.to(tl.pointer_type(tl.int16))
    tl.store(values + i, ((first & 128) << 8 | tl.load(table + (codes & 15)).to(tl.int32) << 7 | first & 127).to(tl.int16))
    tl.store(values + HALF + i, ((second & 128) << 8 | tl.load(table + (codes >> 4)).to(tl.int32) << 7 | second & 127).to(tl.int16))


def side_bytes(rows: int) -> int:
    """Returns the most that the table and the patches of so many rows can take."""
    return TABLE_BYTES + rows * PATCHES_PER_ROW * PATCH_BYTES


def pack(weights: Any) -> tuple[Any, Any] | None:
    """Packs whole rows of bytes. It returns the packed rows, and the table with the patches, or None if those are too many."""
    values, count = weights.view(torch.int16), len(weights) // ROW_BYTES
    table = torch.histc((values[::61] >> 7 & 255).float(), bins=256, min=0, max=256).topk(TABLE_BYTES).indices
    codes = weights.new_zeros(256).scatter_(0, table, torch.arange(TABLE_BYTES, dtype=torch.uint8, device=weights.device))
    table = table.to(torch.uint8)
    rows = torch.empty_like(weights)
    pack_rows[(count,)](values, rows, codes, ROW_VALUES // 2, num_warps=8)

    # The patches are whatever a round trip gets wrong, so every value has been checked.
    restored = rows.clone()
    unpack(restored, table)
    wrong = restored.view(torch.int16) != values
    del restored
    limit = count * PATCHES_PER_ROW
    places = torch.nonzero_static(wrong, size=limit + 1).flatten()
    if (patches := int((places >= 0).sum())) > limit:
        return None
    places = places[:patches]
    return rows, torch.cat([table, places.int().view(torch.uint8), values[places].view(torch.uint8)])


def unpack(rows: Any, side: Any) -> None:
    """Turns packed rows into their weights, in place."""
    unpack_rows[(len(rows) // ROW_BYTES,)](rows, side, ROW_VALUES // 2, num_warps=8)
    if patches := (len(side) - TABLE_BYTES) // PATCH_BYTES:
        places, values = side[TABLE_BYTES:].split([4 * patches, 2 * patches])
        rows.view(torch.int16)[places.view(torch.int32)] = values.view(torch.int16)
