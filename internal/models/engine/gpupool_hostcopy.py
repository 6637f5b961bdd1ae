"""The copy of a sleeping engine's weights in host memory."""

from __future__ import annotations

import ctypes
import mmap
import platform
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import gpupool_packing as packing
import torch

# Packing a piece takes 2.5 times this on the GPU, while the engine is idle. That fits into its activations' workspace.
PIECE_BYTES = 128 << 20
THREADS = 8


@dataclass
class Piece:
    """A part of a tensor, and its copy."""

    weights: Any  # bytes on the GPU
    is_packed: bool
    host: Any = None
    side: Any = None  # the table and the patches, at the end of host

    @property
    def rows(self) -> int:
        return len(self.weights) // packing.ROW_BYTES

    @property
    def host_bytes(self) -> int:
        return self.rows * packing.PACKED_ROW_BYTES + packing.side_bytes(self.rows) if self.is_packed else len(self.weights)


def split(weights: Any, may_pack: bool) -> list[Piece]:
    whole_rows = len(weights) // packing.ROW_BYTES * packing.ROW_BYTES if may_pack else 0
    parts = (weights[:whole_rows], True), (weights[whole_rows:], False)
    return [Piece(piece, is_packed) for part, is_packed in parts if len(part) for piece in part.split(PIECE_BYTES)]


def huge_pages(size: int) -> mmap.mmap:
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    with suppress(OSError):  # A kernel without them gives small ones.
        memory.madvise(mmap.MADV_HUGEPAGE)
    ctypes.memset(ctypes.addressof(ctypes.c_char.from_buffer(memory)), 0, size)
    return memory


class Link:
    """Moves pieces between a GPU and pinned host memory."""

    def __init__(self, runtime: ctypes.CDLL) -> None:
        self.runtime = runtime
        self.copying, self.unpacking = torch.cuda.Stream(), torch.cuda.Stream()
        self.in_flight: list[Any] = []

    def call(self, name: str, *arguments: int) -> None:
        if code := self.runtime[name](*map(ctypes.c_void_p, arguments)):
            self.runtime.cudaGetLastError()  # The next kernel's launch would report it again.
            raise RuntimeError(f"{name} returned {code}")

    def pin(self, sizes: list[int]) -> Iterator[Any]:
        """Yields buffers that are freed with their last view. Threads fault in the later ones meanwhile."""
        if platform.machine() != "x86_64":  # On Grace, registered pages can migrate to the GPU (device_allocator/cumem.py).
            for size in sizes:
                address = ctypes.c_void_p()
                self.call("cudaHostAlloc", ctypes.addressof(address), size, 0)
                yield self.own(address.value or 0, size, "cudaFreeHost")
            return
        with ThreadPoolExecutor(THREADS) as threads:
            for memory in threads.map(huge_pages, sizes):
                start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
                self.call("cudaHostRegister", start, len(memory), 0)
                yield self.own(start, len(memory), "cudaHostUnregister", memory)

    def own(self, address: int, size: int, release: str, memory: mmap.mmap | None = None) -> Any:
        array = (ctypes.c_uint8 * size).from_address(address)
        # The mapping lives as long as this finalizer, so it is unregistered first.
        weakref.finalize(array, lambda _: self.call(release, address), memory).atexit = False
        return torch.frombuffer(array, dtype=torch.uint8)

    def copy_rows(self, to: Any, source: Any, rows: int) -> None:
        """Copies packed rows, which have gaps between them on the GPU."""
        pitches = [packing.ROW_BYTES if t.is_cuda else packing.PACKED_ROW_BYTES for t in (to, source)]
        by_addresses = 4  # cudaMemcpyDefault
        self.call("cudaMemcpy2DAsync", to.data_ptr(), pitches[0], source.data_ptr(), pitches[1], packing.PACKED_ROW_BYTES, rows,
                  by_addresses, torch.cuda.current_stream().cuda_stream)

    def save(self, pieces: list[Piece]) -> None:
        """Copies pieces to the host. One that has a buffer keeps it."""
        buffers = self.pin([piece.host_bytes for piece in pieces if piece.host is None])
        for piece in pieces:
            if piece.host is None:
                piece.host = next(buffers)
            if piece.is_packed and not self.save_packed(piece):
                piece.is_packed, piece.host, piece.side = False, None, None
                [piece.host] = self.pin([piece.host_bytes])
            if not piece.is_packed:
                piece.host.copy_(piece.weights, non_blocking=True)
        torch.cuda.synchronize()

    def save_packed(self, piece: Piece) -> bool:
        try:
            packed = packing.pack(piece.weights)
        except torch.OutOfMemoryError:
            return False
        if packed:
            rows, side = packed
            self.copy_rows(piece.host, rows, piece.rows)
            piece.side = piece.host[piece.rows * packing.PACKED_ROW_BYTES :][: len(side)].copy_(side, non_blocking=True)
        return bool(packed)

    def begin_restore(self, piece: Piece) -> None:
        with torch.cuda.stream(self.copying):
            if not piece.is_packed:
                piece.weights.copy_(piece.host, non_blocking=True)
                return
            self.copy_rows(piece.weights, piece.host, piece.rows)
            self.in_flight.append(piece.side.to(piece.weights.device, non_blocking=True))
        self.unpacking.wait_stream(self.copying)
        with torch.cuda.stream(self.unpacking):
            packing.unpack(piece.weights, self.in_flight[-1])

    def finish_restore(self) -> None:
        torch.cuda.synchronize()
        self.in_flight.clear()

    def can_pack(self) -> bool:
        """Takes known values through a sleep and a wake, and judges them on the CPU. That also compiles the kernels."""
        sample = torch.randn(64 * packing.ROW_VALUES, generator=torch.Generator().manual_seed(0), device="cpu").bfloat16()
        sample[:3] = torch.tensor([1e30, -1e-30, float("nan")], device="cpu")
        expected = sample.view(torch.uint8)
        piece = Piece(expected.cuda(), is_packed=True)
        self.save([piece])
        piece.weights.copy_(torch.zeros_like(expected))
        self.begin_restore(piece)
        self.finish_restore()
        return piece.is_packed and torch.equal(piece.weights.cpu(), expected)
