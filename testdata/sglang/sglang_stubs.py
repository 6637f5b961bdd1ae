"""Lets SGLang's build for GPUs run on a CPU. scripts/sglang.sh has every Python of its virtualenv import this.

The compiled kernels are missing, and releasing memory frees nothing. The server, the scheduler, the model and the
adapters are SGLang's own.
"""

import os
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial, partialmethod
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import NoReturn
from unittest.mock import MagicMock


class Kernels(ModuleType):
    """A module from which any kernel can be imported, but none called."""

    def __getattr__(self, name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)

        def missing(*_args: object, **_kwargs: object) -> NoReturn:
            raise NotImplementedError(f"{self.__name__}.{name} is a stub")

        return missing


def patch_torch() -> None:
    """Removes the calls of the driver that SGLang makes even on a CPU: to synchronise, and to pin memory."""
    torch = __import__("torch")
    torch.cuda.synchronize = MagicMock()
    torch.Tensor.pin_memory = lambda tensor: tensor
    for name in "tensor", "zeros":
        setattr(torch, name, partial(unpinned, getattr(torch, name)))


def unpinned(create: Callable[..., object], *args: object, **options: object) -> object:
    options.pop("pin_memory", None)
    return create(*args, **options)


def lower_thread_pools() -> None:
    """Keeps the dozens of threads that compile grammars from starving the model, which a GPU would run."""
    lowered = partialmethod(ThreadPoolExecutor.__init__, initializer=partial(os.nice, 19))
    type.__setattr__(ThreadPoolExecutor, "__init__", lowered)


class Stubs(MetaPathFinder, Loader):
    """Provides sgl_kernel and torch_memory_saver."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        # SGLang has a fallback of its own for scalar_type.
        if name.split(".")[0] in ("sgl_kernel", "torch_memory_saver") and name != "sgl_kernel.scalar_type":
            return ModuleSpec(name, self, is_package=True)
        return None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return Kernels(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ == "torch_memory_saver":
            vars(module).update(torch_memory_saver=MagicMock(), configure_subprocess=MagicMock())
            patch_torch()
            lower_thread_pools()


sys.meta_path.append(Stubs())
