"""Asks the selector "chat" with OpenAI's and Anthropic's SDKs, which must not retry.

Usage: selector_clients.py URL TOKEN.
For each line of the standard input, a question is asked in four ways. The reply is one line of JSON that maps
each request's ID to the model that answered.
"""

import json
import sys
from typing import Any

import anthropic
import openai


def ask(chat: openai.OpenAI, claude: anthropic.Anthropic) -> dict[str, str]:
    """Returns the models by request ID, and checks that each response's header agrees with its body."""
    request: Any = {"model": "chat", "messages": [{"role": "user", "content": "What is a GPU?"}], "max_tokens": 4}
    request["extra_body"] = {"temperature": 0}
    answers: dict[str, str] = {}

    def note(headers: Any, models: set[str]) -> None:
        assert models == {headers["Gpupool-Model"]}, (models, headers)
        answers[headers["X-Request-Id"]] = models.pop()

    raw: Any = chat.chat.completions.with_raw_response.create(**request)
    note(raw.headers, {raw.parse().model})
    raw = chat.chat.completions.with_raw_response.create(**request, stream=True)
    note(raw.headers, {chunk.model for chunk in raw.parse()})
    raw = claude.messages.with_raw_response.create(**request)
    note(raw.headers, {raw.parse().model})
    with claude.messages.stream(**request) as stream:
        note(stream.response.headers, {stream.get_final_message().model})
    return answers


def main() -> None:
    """Answers each line of the standard input."""
    url, token = sys.argv[1:]
    chat = openai.OpenAI(base_url=url + "/v1", api_key=token, max_retries=0)
    claude = anthropic.Anthropic(base_url=url, api_key=token, max_retries=0)
    for _ in sys.stdin:
        print(json.dumps(ask(chat, claude)), flush=True)


if __name__ == "__main__":
    main()
