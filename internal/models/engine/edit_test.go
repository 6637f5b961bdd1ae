package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWithFlags(t *testing.T) {
	for _, c := range [][3]string{
		{"vllm serve --max_model_len 1 m --seed=2", "--max-model-len 9 --seed 3 -tp 2", "vllm serve --max-model-len 9 m --seed 3 -tp 2"},
		{"vllm serve --enforce-eager m", "--no-enforce-eager", "vllm serve --no-enforce-eager m"},
		{"llama-server -m a -c 1 --ctx-size 2", "--ctx-size 3", "llama-server -m a --ctx-size 3"},
		{"docker run -t -c 2 llama.cpp:server -m a -c 1", "-c 3 -t 4", "docker run -t -c 2 llama.cpp:server -m a -c 3 -t 4"},
		{"sh -c serve", "--seed 1", ""},
	} {
		k, _ := Find(Detect(strings.Fields(c[0])))
		got, _ := k.WithFlags(strings.Fields(c[0]), strings.Fields(c[1]))
		unittest.Equal(t, c[0], strings.Join(got, " "), c[2])
	}
}

func TestDockerRunLineGetsImageAndWeights(t *testing.T) {
	line := WithImage(strings.Fields("docker run -v /srv:/m vllm/vllm-openai:v1 --model /m/a --seed 1"), "vllm/vllm-openai:v2")
	for _, c := range [][3]string{{"/srv/b", "", "/m/b"}, {"/c", "-v /c:/c:ro -v /blobs:/blobs:ro ", "/c"}, {"/d", "-v /blobs:/blobs:ro -v /d:/d:ro ", "/d"}} {
		line = vLLM().WithContainerWeights(line, c[0], func(path string) []string { return []string{path, "/blobs"} })
		unittest.Equal(t, c[0], strings.Join(line, " "), "docker run -v /srv:/m "+c[1]+"vllm/vllm-openai:v2 --model "+c[2]+" --seed 1")
	}
}
