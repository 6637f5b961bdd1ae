"""llama.cpp's own server, from the wheel that scripts/setup.sh installs, with llama-server's arguments.

Nothing is compiled. It differs from llama-server in having fewer arguments and no router.
"""
import argparse
import os
import signal
import threading

import xllamacpp

args = argparse.ArgumentParser(allow_abbrev=False)
args.add_argument("-m", "--model", required=True)
args.add_argument("-a", "--alias", default="")
args.add_argument("--host", default="127.0.0.1")
args.add_argument("--port", type=int, default=8080)
args.add_argument("-c", "--ctx-size", type=int, default=4096)
args.add_argument("-np", "--parallel", type=int, default=2)
args.add_argument("-t", "--threads", type=int, default=1)
args.add_argument("-b", "--batch-size", type=int, default=2048)
args.add_argument("-ub", "--ubatch-size", type=int, default=512)
args.add_argument("--jinja", action="store_true")
args.add_argument("--embeddings", action="store_true")
args.add_argument("--reranking", action="store_true")
args.add_argument("--lora", action="append", default=[])
args.add_argument("--lora-init-without-apply", action="store_true")
args = args.parse_args()

params = xllamacpp.CommonParams()
params.model.path = args.model
if args.alias:
    params.model_alias = {args.alias}
params.hostnames = [args.host]
params.port = args.port
params.n_ctx = args.ctx_size
params.n_batch = args.batch_size
params.n_ubatch = args.ubatch_size
params.n_parallel = args.parallel
params.n_threads_http = args.parallel + 8  # each stream has one to itself
params.cpuparams.n_threads = params.cpuparams_batch.n_threads = args.threads
params.embedding = args.embeddings or args.reranking
if args.embeddings:
    params.pooling_type = xllamacpp.llama_pooling_type.LLAMA_POOLING_TYPE_MEAN
if args.reranking:
    params.pooling_type = xllamacpp.llama_pooling_type.LLAMA_POOLING_TYPE_RANK
params.lora_adapters = [xllamacpp.CommonAdapterLoraInfo(path, 1.0) for path in args.lora]
params.lora_init_without_apply = args.lora_init_without_apply
params.cache_ram_mib = int(os.environ.get("LLAMA_ARG_CACHE_RAM", params.cache_ram_mib))
params.endpoint_metrics = True
if key := os.environ.get("LLAMA_API_KEY"):
    params.api_keys = [key]

ended = threading.Event()
for number in signal.SIGINT, signal.SIGTERM:
    signal.signal(number, lambda *_: ended.set())
server = xllamacpp.Server(params)
print("listening on", server.listening_address, flush=True)
ended.wait()
