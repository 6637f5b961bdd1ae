"""usage: compare_loaders.py TEMPORARY_DIR TOKENIZER_DIR, with the stand-in and copyonce.py on PYTHONPATH

Takes vLLM through the same sleeps and reloads with each of its loaders.
"""

import importlib
import sys
from pathlib import Path
from unittest import mock

from compare_sleeps import Engine

STEPS = ["level 2", "sleep", "takeover", "sleep", "sleep", "adapter", "stray write", "level 2", "takeover", "level 2"]


def main() -> None:
    engine = Engine(Path(sys.argv[1]), Path(sys.argv[2]))
    assert engine.worker.gpupool_copy_once() == "on"
    want = list(engine.run(STEPS))
    module = importlib.import_module("vllm.model_executor.model_loader.default_loader")
    for loader in "instanttensor", "fastsafetensors":
        name = f"{loader}_weights_iterator"
        with mock.patch.object(module, name, wraps=getattr(module, name)) as iterator:
            engine.worker.gpupool_try_loader(loader, "16")
            assert iterator.call_count == 1
            engine.worker.vllm_config.load_config.load_format = loader
            assert list(engine.run(STEPS)) == want and iterator.call_count > 1
        print(f"RESULT {loader}: {len(want[0])} tensors equal the default loader's after each of {len(STEPS)} steps")


if __name__ == "__main__":
    main()
