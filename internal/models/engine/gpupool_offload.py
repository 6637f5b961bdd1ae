"""vLLM's OffloadingConnector, also for a Python that lacks os.memfd_create.

vLLM reserves the addresses of a large host cache with that call (v1/kv_offload/cpu/shared_offload_region.py). Pythons
that were built against an old glibc, as portable ones are, lack it, although the glibc that vLLM needs has it.
"""

import ctypes
import os

from vllm.distributed.kv_transfer.kv_connector.v1.offloading_connector import (  # type: ignore[import-not-found]
    OffloadingConnector,
)

__all__ = ["OffloadingConnector"]


def memfd_create(name: str, flags: int = 1) -> int:  # MFD_CLOEXEC
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


vars(os).setdefault("memfd_create", memfd_create)
