package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

func TestCachesPooling(t *testing.T) {
	decoder := func(task modelfile.Task) modelfile.Info {
		return modelfile.Info{Path: "/m", Task: task, KV: modelfile.KVCache{Unknown: "it has one"}}
	}
	for _, c := range []struct {
		command string
		files   modelfile.Info
		want    bool
	}{
		{"llama-server -m /m", decoder(modelfile.Generate), false},
		{"llama-server -m /m --embeddings", decoder(modelfile.EmbedLast), true},
		{"llama-server -m /m --embeddings --pooling last", decoder(modelfile.Generate), true},
		{"llama-server -m /m --embeddings --pooling mean", decoder(modelfile.EmbedLast), false},
		{"llama-server -m /m --reranking", decoder(modelfile.Rerank), true},
		{"llama-server -m /m --reranking", modelfile.Info{Path: "/m", Task: modelfile.Rerank}, false},
		{"llama-server -hf a/b --embeddings", modelfile.Info{}, true},
		{"sglang serve --model-path /m --is-embedding", modelfile.Info{}, true},
		{"vllm serve /m --runner pooling", decoder(modelfile.EmbedLast), false},
	} {
		command := strings.Fields(c.command)
		kind, _ := Find(Detect(command))
		if got := kind.CachesPooling(command, nil, c.files); got != c.want {
			t.Errorf("%s with the task %d: got %t", c.command, c.files.Task, got)
		}
	}
}
