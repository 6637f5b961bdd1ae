"""Runs the real huggingface_hub on org/m, with its default cache layout.

The mock hub cannot serve Xet's chunks, so only their transfer is replaced. The library itself decides where files go.
"""

import os
import sys
import urllib.request
from pathlib import Path
from typing import Any

import huggingface_hub
from huggingface_hub import file_download


def transfer(*, incomplete_path: Path, displayed_filename: str, **_: Any) -> None:
    commit = huggingface_hub.model_info("org/m").sha
    url = f"{os.environ['HF_ENDPOINT']}/org/m/resolve/{commit}/{displayed_filename}"
    urllib.request.urlretrieve(url, incomplete_path)


if sys.argv[1] == "download":
    file_download.xet_get = transfer
    huggingface_hub.snapshot_download("org/m")
else:  # This is what hf cache ls reports.
    cache = huggingface_hub.scan_cache_dir()
    print(sum(repo.size_on_disk for repo in cache.repos), *cache.warnings)
