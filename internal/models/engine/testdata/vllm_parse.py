"""Passes commands, given as a JSON list on standard input, through vLLM's own parser. Needs no GPU."""

import json
import sys
from types import SimpleNamespace

from vllm import __version__
from vllm.config import KVTransferConfig
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1.offloading.config import (
    validate_extra_config,
)
from vllm.entrypoints.cli.serve import ServeSubcommand
from vllm.utils.argparse_utils import FlexibleArgumentParser


def check_connector(config: KVTransferConfig) -> None:
    """Makes the checks of the connector's JSON that vLLM leaves until the engine starts."""
    validate_extra_config(SimpleNamespace(extra_config=config.kv_connector_extra_config))
    if not KVConnectorFactory.get_connector_class(config).supports_sleep_mode(config):
        raise ValueError("the connector cannot sleep")
    if not KVConnectorFactory.supports_hma_config(config):
        raise ValueError("the connector would make sliding-window layers keep all tokens")


def main() -> None:
    parser = FlexibleArgumentParser(prog="vllm")
    serve = ServeSubcommand()
    serve.subparser_init(parser.add_subparsers(dest="subparser"))
    for command in json.load(sys.stdin):
        try:
            args = parser.parse_args(command)
            serve.validate(args)
            if args.kv_transfer_config:
                check_connector(args.kv_transfer_config)
        except (SystemExit, ValueError):
            print(__version__, "rejects", *command)
        else:
            print(__version__, "accepts", *command)


if __name__ == "__main__":
    main()
