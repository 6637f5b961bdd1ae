# The oldest style: a fixed port for each model, folded commands, paths relative to this file.
healthCheckTimeout: 600
logRequests: true

models:
  "chat":
    cmd: ./llama-server --port 8192 -c 8192 -m models/small.gguf -np 1
    proxy: http://127.0.0.1:8192
    aliases:
      - gpt-4o-mini
    env:
      - "CUDA_VISIBLE_DEVICES=1"
    ttl: 300

  "Small Coder":
    cmd: >
      ./llama-server
      --model models/small.gguf
      --port 9503 -c 512
    proxy: "http://localhost:9503"
    checkEndpoint: none
    unlisted: yes
    filters:
      strip_params: "temperature, top_p, model"

profiles:
  coding: [chat, "Small Coder"]
