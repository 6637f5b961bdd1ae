"""Makes common mistakes with OpenAI's and Anthropic's SDKs. Usage: mistakes.py URL TOKEN.

The server has the models "chat" and "embedder", on llama.cpp with short contexts.
"""

import sys
from collections.abc import Callable
from typing import Any

import anthropic
import openai

URL, TOKEN = sys.argv[1:3]
HELLO: Any = [{"role": "user", "content": "banana"}]
TOO_LONG = "banana " * 2000
LONG_CHAT: Any = [{"role": "user", "content": TOO_LONG}]
PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
OPENAI_IMAGE: Any = [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": "data:image/png;base64," + PNG}}]}]
ANTHROPIC_IMAGE: Any = [{"role": "user", "content": [{"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": PNG}}]}]


def gpt(suffix: str = "/v1") -> Any:
    """Returns OpenAI's client for a base URL."""
    return openai.OpenAI(base_url=URL + suffix, api_key=TOKEN, max_retries=0)


def claude(model: str, messages: Any, suffix: str = "") -> Any:
    """Sends messages with Anthropic's client."""
    client = anthropic.Anthropic(base_url=URL + suffix, api_key=TOKEN, max_retries=0)
    return client.messages.create(model=model, messages=messages, max_tokens=1)


def chat(model: str, messages: Any, suffix: str = "/v1") -> Any:
    """Sends messages with OpenAI's client."""
    return gpt(suffix).chat.completions.create(model=model, messages=messages, max_tokens=1)


def second_turn() -> Any:
    """Continues a response that the engine has not stored."""
    first = gpt().responses.create(model="chat", input="banana", max_output_tokens=16)
    return gpt().responses.create(model="chat", input="banana", previous_response_id=first.id)


MISTAKES: list[tuple[str, Callable[[], Any], type[Exception], str]] = [
    ("no /v1, listing", lambda: gpt("").models.list(), openai.NotFoundError, "add /v1"),
    ("no /v1, chat", lambda: chat("chat", HELLO, ""), openai.NotFoundError, "add /v1"),
    ("doubled /v1", lambda: claude("chat", HELLO, "/v1"), anthropic.NotFoundError, "remove /v1"),
    ("chat to an embedder", lambda: chat("embedder", HELLO), openai.BadRequestError, "/v1/embeddings"),
    ("chat to an embedder", lambda: claude("embedder", HELLO), anthropic.BadRequestError, "/v1/embeddings"),
    ("embedding by a chat model", lambda: gpt().embeddings.create(model="chat", input="banana"), openai.BadRequestError, "kind embedding"),
    ("long chunk", lambda: gpt().embeddings.create(model="embedder", input=TOO_LONG), openai.BadRequestError, "too long"),
    ("long chat", lambda: chat("chat", LONG_CHAT), openai.BadRequestError, "shorten it"),
    ("long chat", lambda: claude("chat", LONG_CHAT), anthropic.BadRequestError, "shorten it"),
    ("image", lambda: chat("chat", OPENAI_IMAGE), openai.BadRequestError, "send only text"),
    ("image", lambda: claude("chat", ANTHROPIC_IMAGE), anthropic.BadRequestError, "send only text"),
    ("previous_response_id", second_turn, openai.BadRequestError, "send the whole conversation"),
    ("wrong name", lambda: chat("typo", HELLO), openai.NotFoundError, "there are chat, embedder"),
]


def main() -> int:
    """Returns the number of mistakes that were not explained."""
    wrong = 0
    for what, call, expected, fix in MISTAKES:
        try:
            got: object = call()
        except (openai.APIError, anthropic.APIError) as error:
            got = error
        right = isinstance(got, expected) and fix in str(got)
        wrong += not right
        print("ok" if right else "WRONG", f"{what}: {type(got).__module__}.{type(got).__name__}: {str(got)[:260]}")
    return wrong


sys.exit(main())
