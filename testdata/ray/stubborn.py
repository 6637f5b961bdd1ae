"""A Ray task that runs three times: the test preempts the first run, and the second kills itself.

It may be retried only once, so it finishes only if Ray does not count the preemption.
"""

import os
import signal
import time

import ray

ray.init()
here = os.getcwd()


@ray.remote(num_gpus=1, max_retries=1)
def work():
    with open(here + "/began", "a") as f:
        f.write("one\n")
    with open(here + "/began") as f:
        times = len(f.readlines())
    while times == 1:
        time.sleep(1)
    if times == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    return "all done"


print(ray.get(work.remote()))
raise SystemExit(7)
