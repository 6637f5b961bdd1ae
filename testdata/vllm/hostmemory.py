"""Serves more models than fit on one GPU under a real cgroup limit, and checks which of them sleep in RAM.

TestModelsInACgroup runs this for a server in a cgroup of its own, and TestServerHostMemory for the installed service. The
engines are the stand-in with STANDIN_REAL_MEMORY. Each step prints a line, and the exit status is 1 if any went wrong.
"""

import argparse
import json
import os
import re
import struct
import subprocess
import sys
import time
import urllib.request

MODELS = ["a", "b", "c", "d"]
WEIGHTS_MIB = 200
AMPLE_MIB = 1400  # holds four copies, but not the cached weights too
SHORT_MIB = 700  # holds two at most
LLAMA_MIB = 400  # the mapped model, and llama.cpp's buffers

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--gpupool", required=True, help="the binary, whose environment must lead to the server")
parser.add_argument("--url", required=True)
parser.add_argument("--token", required=True)
parser.add_argument("--vllm", required=True, help="the stand-in")
parser.add_argument("--llama", required=True, help="a real llama-server")
parser.add_argument("--gguf", required=True, help="a model for it")
parser.add_argument("--dir", required=True, help="for the weights; on a disk")
parser.add_argument("--cgroup", required=True, help="the directory of the cgroup that has the limit")
parser.add_argument("--set-limit", required=True, help="a shell command, in which $1 is the limit in bytes")
parser.add_argument("--restart", required=True, help="a shell command that restarts the server")
parser.add_argument("--job-limit-mib", type=int, default=AMPLE_MIB, help="the limit while a job reads as much data")
parser.add_argument("--start-seconds", default="3", help="of an engine; only one that reloads faster rests on disk")
parser.add_argument("--model-flags", default="", help="further flags of models add")
args = parser.parse_args()
problems = []


def gpupool(*command):
    result = subprocess.run([args.gpupool, *command], capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"gpupool {' '.join(command)}: {result.stdout}{result.stderr}")
    return result.stdout


def api(path, body=None):
    headers = {"Authorization": "Bearer " + args.token, "Content-Type": "application/json", "Gpupool-View": "manage"}
    request = urllib.request.Request(args.url + path, None if body is None else json.dumps(body).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=900) as response:
        return json.loads(response.read() or "{}")


def until(done, seconds=600):
    deadline = time.monotonic() + seconds
    while not done():
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting:\n{gpupool('models', '-o', 'wide')}")
        time.sleep(0.2)


def counters(*paths):
    found = {}
    for path in filter(os.path.exists, paths):
        with open(path) as f:
            found.update((words[0].rstrip(":"), int(words[1])) for words in map(str.split, f) if len(words) > 1 and words[1].isdigit())
    return found


def set_limit(mib):
    subprocess.run(["sh", "-c", args.set_limit, "sh", str(mib << 20)], check=True)


def events(kind):
    with open(args.dir + "/events") as f:
        return sum(json.loads(line)["kind"] == kind for line in f)


def engines():
    return [e for gpu in api("/v1/models").get("gpus", []) for e in gpu["engines"] if e["model"] in MODELS]


def write_uncached(path, chunks):
    """Leaves the file out of the page cache, so that the server's cgroup is charged for it when it is read."""
    with open(path, "wb") as f:
        f.writelines(chunks)
        f.flush()
        os.fsync(f.fileno())
        os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def add_model(name):
    path = f"{args.dir}/{name}"
    os.mkdir(path)
    config = {"architectures": ["Qwen3ForCausalLM"], "num_hidden_layers": 4 + MODELS.index(name), "num_attention_heads": 8,
              "num_key_value_heads": 2, "head_dim": 64, "max_position_embeddings": 4096, "dtype": "bfloat16"}
    with open(path + "/config.json", "w") as f:
        json.dump(config, f)
    with open(path + "/chat_template.jinja", "w") as f:
        f.write("{{ messages }}")
    header = json.dumps({"w": {"dtype": "BF16", "shape": [WEIGHTS_MIB, 1 << 19], "data_offsets": [0, WEIGHTS_MIB << 20]}}).encode()
    write_uncached(path + "/model.safetensors", [struct.pack("<Q", len(header)), header] + [os.urandom(1 << 20)] * WEIGHTS_MIB)
    variables = ["STANDIN_VERSION=0.36.0", "STANDIN_REAL_MEMORY=1", f"STANDIN_START_TIME={args.start_seconds}s",
                 f"STANDIN_EVENTS={args.dir}/events"]
    gpupool("models", "add", name, "--engine", "vllm", *args.model_flags.split(), *(f"--env={v}" for v in variables),
            "--", args.vllm, "serve", path, "--port", "$PORT", "--gpu-memory-utilization", "0.6")


def ask(name):
    answer = api("/v1/completions", {"model": name, "prompt": "hi", "max_tokens": 2})["choices"][0]["text"]
    if name in MODELS and name + "#" not in answer:
        problems.append(f"{name} answered {answer!r}")


def unload():
    for name in MODELS:
        gpupool("models", "unload", name)
    until(lambda: not engines())


def await_measurement():
    time.sleep(7)  # A worker measures every five seconds, and nothing shows a measurement that changes nothing.


def swap(step, all_fit=True):
    """Has the models take turns, puts the last to sleep too, and counts the copies."""
    await_measurement()
    for _ in range(6 if all_fit else 1):  # Copies are allotted periodically, and made at the next sleep.
        for name in MODELS * 2:
            ask(name)
        api(f"/v1/models/{MODELS[-1]}/sleep", {})
        until(lambda: all(e["state"] == "asleep" for e in engines()))
        await_measurement()
        in_ram = sum(e["state"] == "asleep" and not e.get("on_disk") for e in engines())
        if in_ram == len(MODELS):
            break
    stat = counters(*(f"{args.cgroup}/memory.{name}" for name in ["stat", "oom_control", "events"]))
    allowed = api("/v1/models")["gpus"][0]["host_capacity_mib"]
    print(f"{step}: {allowed} MiB allowed; {in_ram} of {len(MODELS)} sleep in RAM; {stat['shmem'] >> 20} MiB shared memory, "
          f"{stat['active_file'] >> 20} active and {stat['inactive_file'] >> 20} inactive page cache; {stat['oom_kill']} kills", flush=True)
    if stat["oom_kill"] or events("oom") or events("failed"):
        problems.append(f"{step}: an engine died")
    if all_fit and (in_ram < len(MODELS) or stat["shmem"] >> 20 < len(MODELS) * WEIGHTS_MIB):
        problems.append(f"{step}: not all models sleep in RAM")


def with_cached_weights():
    for name in MODELS:  # A second start puts the weights on the kernel's active list.
        for _ in range(2):
            ask(name)
            gpupool("models", "unload", name)
            until(lambda: not engines())
    swap(f"cached weights, limit {AMPLE_MIB}")
    starts = events("start")
    subprocess.run(["sh", "-c", args.restart], check=True)
    swap("after a restart of the server")
    if events("start") != starts:
        problems.append("the server's restart restarted engines")


def beside_a_job():
    unload()
    set_limit(args.job_limit_mib)
    data = args.dir + "/data-set"
    with open(data, "wb") as f:
        f.truncate(args.job_limit_mib << 20)  # Holes fill the page cache like data.
    # Each part is read twice, which activates it.
    read = 'for i in $(seq 0 $(($1 / 100)) | sed p); do dd if="$0" of=/dev/null bs=1M skip=$((i * 100)) count=100 status=none; done'
    job = gpupool("run", "-d", "--gpus", "0", "sh", "-c", f"while :; do {read}; echo epoch; sleep 5; done", data, str(args.job_limit_mib)).strip()
    until(lambda: "epoch" in gpupool("logs", job))
    swap(f"beside a job, limit {args.job_limit_mib}")
    gpupool("cancel", job)
    os.remove(data)


def with_a_short_limit():
    unload()
    set_limit(SHORT_MIB)
    reloads = events("reload")
    swap(f"short limit {SHORT_MIB}", all_fit=False)
    if events("reload") == reloads:
        problems.append("no model reloaded from disk under the short limit")
    advice = re.search(r"does not hold every copy, and one of (\d+) GiB would", " ".join(api("/v1/models").get("warnings", [])))
    if not advice:
        problems.append("no warning names a limit that would do")
        return
    set_limit(int(advice[1]) << 10)
    swap(f"advised limit {int(advice[1]) << 10}")
    if warnings := [w for w in api("/v1/models").get("warnings", []) if "every copy" in w]:
        problems.append(f"the warning stays: {warnings}")


def beside_llama():
    unload()
    set_limit(AMPLE_MIB + LLAMA_MIB)
    gguf = args.dir + "/llama.gguf"
    with open(args.gguf, "rb") as f:
        write_uncached(gguf, iter(lambda: f.read(1 << 20), b""))
    gpupool("models", "add", "llama", "--engine", "llama.cpp", "--pinned", *args.model_flags.split(),
            "--", args.llama, "-m", gguf, "--port", "$PORT", "-c", "256", "-ngl", "0", "--no-repack")
    ask("llama")
    pid = subprocess.check_output(["pgrep", "-n", "-f", f"llama-server .*-m {gguf}"], text=True).strip()

    def mapped_mib():
        with open(f"/proc/{pid}/smaps") as f:
            return sum(map(int, re.findall(re.escape(gguf) + r"\n(?:.*\n)*?Rss: +(\d+)", f.read()))) >> 10

    before = mapped_mib()
    swap(f"beside llama.cpp, limit {AMPLE_MIB + LLAMA_MIB}")
    after = mapped_mib()
    ask("llama")
    print(f"llama.cpp's mapped layers: {before} MiB in RAM before, {after} after", flush=True)
    if before == 0 or after < before * 0.9:
        problems.append("llama.cpp's layers left RAM")


with open(args.dir + "/events", "w"):
    os.chmod(args.dir + "/events", 0o666)
set_limit(AMPLE_MIB)
for model in MODELS:
    add_model(model)
with_cached_weights()
beside_a_job()
with_a_short_limit()
beside_llama()
sys.exit("\n".join(problems) or 0)
