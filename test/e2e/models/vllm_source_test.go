package models

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestRealVLLMByHubID adds three kinds of models by one word each, from an empty cache, and calls them
// through OpenAI's SDK with an inference key.
func TestRealVLLMByHubID(t *testing.T) {
	s := newRealEngine(t, "vllm")
	s.env = append(s.env, "HF_HOME="+t.TempDir(), "PATH="+filepath.Join(s.install, "bin")+":"+os.Getenv("PATH"))
	key := strings.Fields(s.mustRun("tokens", "create", "--role", "inference", "--name", "sdk"))[0]
	for _, c := range []struct{ model, call string }{
		{"HuggingFaceTB/SmolLM2-135M-Instruct", `
tool = {"type": "function", "function": {"name": "now", "parameters": {"type": "object", "properties": {}}}}
question = [{"role": "user", "content": "What is the capital of France?"}]
answer = client.chat.completions.create(model=model, messages=question, tools=[tool], max_tokens=16, temperature=0)
assert "Paris" in answer.choices[0].message.content, answer`},
		{"sentence-transformers/all-MiniLM-L6-v2", `
assert len(client.embeddings.create(model=model, input="a lighthouse").data[0].embedding) == 384`},
		{"openai/whisper-tiny", `
import io, wave
sound = io.BytesIO()
with wave.open(sound, "wb") as out:
    out.setparams((1, 2, 16000, 0, "NONE", ""))
    out.writeframes(bytes(32000))
answer = client.audio.transcriptions.create(model=model, file=("a.wav", sound.getvalue()), language="en")
assert isinstance(answer.text, str), answer`},
	} {
		// The KV cache would fill the mock GPU's 80 GB, which vLLM's CPU build takes from host memory. VLLM_CPU_KVCACHE_SPACE
		// overrides that size (vllm/platforms/cpu.py).
		t.Log(s.mustRun("models", "add", c.model, "--env", "VLLM_CPU_KVCACHE_SPACE=1",
			"--env", "OMP_NUM_THREADS=1", "--env", "VLLM_CPU_OMP_THREADS_BIND=nobind", "--env", "TORCH_COMPILE_DISABLE=1"))
		sdk := exec.CommandContext(s.ctx, filepath.Join(s.install, "bin", "python"), "-c", "import openai, sys\nclient, model = openai.OpenAI(timeout=1800), sys.argv[1]"+c.call, c.model)
		sdk.Env = append(os.Environ(), "OPENAI_BASE_URL="+s.api.url+"/v1", "OPENAI_API_KEY="+key)
		if out, err := sdk.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", c.model, err, out)
		}
		s.mustRun("models", "unload", c.model)
	}
	s.env = append(s.env, "GPUPOOL_SERVER="+s.api.url, "GPUPOOL_TOKEN="+key)
	if got := s.run("run", "--gpus", "0", "id"); got.Code == 0 || !strings.Contains(got.Output(), "can only call models") {
		t.Errorf("the key ran a command: %s", got)
	}
}
