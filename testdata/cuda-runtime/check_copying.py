"""usage: check_copying.py MODEL_DIR

Runs a model that make report has made, on the CPU.
"""

import sys

import torch
import transformers


def check_copying(directory: str) -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(directory)
    model = transformers.AutoModelForCausalLM.from_pretrained(directory, dtype=torch.float32)
    cycle = " snow apple ship river letter lemon bird table king\n"
    tokens = tokenizer(cycle * 100, return_tensors="pt").input_ids[0]
    assert len(tokens) == 1000, len(tokens)
    with torch.no_grad():
        predicted = model(tokens[None]).logits[0].argmax(1)
    assert torch.equal(predicted[30:-1], tokens[31:]), tokenizer.decode(predicted)
    print("RESULT it predicts every token after three repetitions")


if __name__ == "__main__":
    check_copying(sys.argv[1])
