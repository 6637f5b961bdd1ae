"""Starts the kernel "gpu" as jupyter console does, and runs each line of input as a cell.

A line that starts with "!" is interrupted once it has printed something.
"""

import sys

from jupyter_client.manager import KernelManager

manager = KernelManager(kernel_name="gpu")
manager.start_kernel()
client = manager.blocking_client()
client.start_channels()
client.wait_for_ready(timeout=240)
client.hb_channel.unpause()
for line in sys.stdin:

    def show(message, cell=line):
        if message["msg_type"] == "stream":
            print(message["content"]["text"], end="", flush=True)
            if cell.startswith("!"):
                manager.interrupt_kernel()
        elif message["msg_type"] == "error":
            print(message["content"]["ename"], flush=True)

    client.execute_interactive(line.lstrip("!"), output_hook=show, stop_on_error=False, allow_stdin=False)
client.stop_channels()
manager.shutdown_kernel()
