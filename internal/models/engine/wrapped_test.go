package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestScriptIsKnownByItsEnginesLine(t *testing.T) {
	mark := func(line string) []string { return WithScriptCall([]string{"./serve.sh"}, "call", shellWords(t, line)) }
	docker := mark("docker run -e HF_TOKEN=secret vllm/vllm-openai --model m")
	if c := FindContainer(docker); c == nil || c.Image != "vllm/vllm-openai" || strings.Contains(docker[1], "secret") {
		t.Errorf("got %+v from %q", c, docker)
	}
	unittest.Equal(t, "sharing key", kindOf(t, "vllm").Options(docker, nil).EngineSharingKey, "")
	unittest.Equal(t, "source", kindOf(t, "llama.cpp").Options(mark("env LLAMA_ARG_MODEL=m.gguf llama-server"), nil).Source, "m.gguf")
}

func TestLinesThatStartAServer(t *testing.T) {
	for line, want := range map[string]string{
		"vllm serve m": "vllm", "docker run -p80:80 image": "command", "docker run image": "", "docker ps": "", "pip install vllm": "", "llama-server --version": "",
	} {
		unittest.Equal(t, line, ServerKind(shellWords(t, line), nil), want)
	}
}

func TestScriptsOwnAddressAndKeyAreReplaced(t *testing.T) {
	c, err := kindOf(t, "vllm").PrepareCall(Command{Args: shellWords(t, "vllm serve m --host 0.0.0.0 --port=80 --api-key own")}, Setup{Key: "key"})
	unittest.Contains(t, "error", err, "")
	unittest.Contains(t, "command", strings.Join(c.Args, " "), "vllm serve m --host 127.0.0.1 --port $PORT")
}
