package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The templates are reduced to the markup with which each family's own template writes a tool call.
func TestServeParsesToolCalls(t *testing.T) {
	for _, c := range []struct{ family, template, kind, want string }{
		{"an embedder", "", "vllm", "--port $PORT"},
		{"Qwen2.5", "<tool_call>", "vllm", "--enable-auto-tool-choice --tool-call-parser hermes"},
		{"Qwen3", "<tool_call> enable_thinking <think>", "vllm", "--tool-call-parser hermes --reasoning-parser qwen3"},
		{"Qwen3.5", "<tool_call>\n<function= enable_thinking <think>", "vllm", "--tool-call-parser qwen3_coder --reasoning-parser qwen3"},
		{"Llama 3.1", "<|start_header_id|>ipython<|end_header_id|>", "vllm", "--tool-call-parser llama3_json"},
		{"Mistral", "[TOOL_CALLS]", "vllm", "--tool-call-parser mistral"},
		{"GLM-4.5", "<tool_call>{function-name}\n<arg_key>", "vllm", "--tool-call-parser glm45 --reasoning-parser glm45"},
		{"BailingMoeV3ForCausalLM", "<tool_call>{function-name}\n<arg_key>", "sglang", "--tool-call-parser ling3 --reasoning-parser ling3"},
		{"LagunaForCausalLM", "<tool_call> <arg_key>", "sglang", "--tool-call-parser poolside_v1 --reasoning-parser poolside_v1"},
		{"Qwen3, distilled", "content.split('</think>') add_generation_prompt <｜Assistant｜>", "vllm", "--reasoning-parser deepseek_r1"},
		{"Qwen2, distilled", "<｜tool▁calls▁begin｜> ```json </think> add_generation_prompt <think>", "vllm", "hermes --reasoning-parser deepseek_r1"},
		{"Qwen3 Instruct", "<tool_call> <think> </think> add_generation_prompt", "vllm", "--tool-call-parser hermes"},
		{"Lfm2", "plain", "vllm", "--tool-call-parser lfm2"},
		{"Qwen2.5", "<tool_call>", "sglang", "--tool-call-parser qwen --reasoning-parser auto"},
		{"DeepseekV3", "<｜tool▁calls▁begin｜> ```json", "vllm", "--tool-call-parser deepseek_v3"},
		{"gpt-oss", "<|channel|>", "sglang", "$PORT --tool-call-parser gpt-oss --reasoning-parser gpt-oss"},
		{"DeepseekV4ForCausalLM", "", "vllm", "--tool-call-parser deepseek_v4 --reasoning-parser deepseek_v4"},
		{"DeepseekV41ForCausalLM", "", "sglang", "--tool-call-parser deepseekv41 --reasoning-parser deepseek-v41"},
		{"MuseGlimmerForCausalLM", "plain", "vllm", "--tool-call-parser muse_glimmer --reasoning-parser muse_glimmer"},
		{"MuseGlimmer, fine-tuned", "<tool_call>", "vllm", "--tool-call-parser hermes"},
		{"Qwen3, a base model", "", "vllm", "--port $PORT"},
		{"any", "<tool_call>", "llama.cpp", "--jinja"},
	} {
		k := kindOf(t, c.kind)
		command := k.ServeCommand(Recipe{Program: map[string]string{"vllm": "vllm", "sglang": "sglang", "llama.cpp": "llama-server"}[c.kind], Path: "/m", Name: "m", ChatTemplate: c.template, Files: modelfile.Info{Architecture: c.family}})
		if !strings.HasSuffix(strings.Join(command, " "), c.want) || Detect(command) != c.kind || k.Options(command, nil).Source != "/m" {
			t.Errorf("%s: got %q, want it to end in %s", c.family, command, c.want)
		}
	}
}

func TestServeByTaskAndFlags(t *testing.T) {
	for _, c := range []struct {
		kind        string
		files       modelfile.Info
		flags, want string
	}{
		{"llama.cpp", modelfile.Info{Task: modelfile.Embed, ContextTokens: 2048}, "", "$PORT --embeddings --batch-size 2048 --ubatch-size 2048"},
		{"llama.cpp", modelfile.Info{Task: modelfile.EmbedLast}, "", "$PORT --embeddings"},
		{"llama.cpp", modelfile.Info{Task: modelfile.Rerank, ContextTokens: 40960}, "", "$PORT --reranking --batch-size 8192 --ubatch-size 8192"},
		{"llama.cpp", modelfile.Info{Projector: "/p"}, "", "--jinja --mmproj /p"},
		{"llama.cpp", modelfile.Info{Projector: "/p"}, "--no-mmproj", "--jinja --no-mmproj"},
		{"sglang", modelfile.Info{Task: modelfile.Embed}, "--tp 4", "$PORT --context-length 8192 --is-embedding --tp 4"},
		{"vllm", modelfile.Info{}, "-tp 4 --max_model_len=99 --tool-call-parser x", "$PORT --enable-auto-tool-choice -tp 4 --max_model_len=99 --tool-call-parser x"},
	} {
		command := kindOf(t, c.kind).ServeCommand(Recipe{Program: "p", Path: "/m", ChatTemplate: "t", GPUs: 2, ContextTokens: 8192, Files: c.files, Flags: strings.Fields(c.flags)})
		if !strings.HasSuffix(strings.Join(command, " "), c.want) {
			t.Errorf("got %q, want it to end in %s", command, c.want)
		}
	}
}

// The errors are those of vLLM 0.36: parser/parser_manager.py, entrypoints/common/cli_args.py and config/model.py.
func TestRejectedGuessesAreDropped(t *testing.T) {
	const context, tools, reasoning = " --max-model-len 8192", " --enable-auto-tool-choice --tool-call-parser hermes", " --reasoning-parser qwen3"
	const both = "TypeError: --tool-call-parser hermes and --reasoning-parser qwen3 cannot be used with the tokenizer of 'm': "
	command := vLLM().Compose(Recipe{Program: "vllm", Path: "m", Name: "m", ContextTokens: 8192, ChatTemplate: "enable_thinking <think>"})
	command.Optional = nil
	for line, want := range map[string]string{
		"INFO non-default args: {'tool_call_parser': 'hermes'}":                 context + tools + reasoning,
		"KeyError: 'invalid tool call parser: hermes'":                          context + reasoning,
		both + "Qwen3 reasoning parser could not locate think start/end tokens": context + tools,
		both + "Hermes Tool parser could not locate tool call start/end tokens": context + reasoning,
		both + "something else": context,
		"Value error, User-specified max_model_len (8192) is greater than the derived max_model_len": tools + reasoning,
	} {
		first, _ := vLLM().Prepare(command, Setup{})
		second, err := vLLM().Prepare(command, Setup{RejectedOptions: Rejected(line, first.Optional)})
		if err != nil || !strings.Contains(strings.Join(second.Args, " "), "$PORT"+want+" --middleware") {
			t.Errorf("%s: got %q, %v", line, second.Args, err)
		}
	}
}

func TestServeLargeReranker(t *testing.T) {
	files := modelfile.Info{Task: modelfile.Rerank, Architecture: "Qwen3ForCausalLM"}
	unittest.Contains(t, "command", vLLM().ServeCommand(Recipe{GPUs: 2, ContextMayNotFit: true, Files: files}), "--tensor-parallel-size 2 --max-model-len -1 --hf-overrides")
}

func TestOnlyAFallbackParserGetsANote(t *testing.T) {
	unittest.Contains(t, "unknown format", vLLM().ParserNote(Recipe{ChatTemplate: "plain"}), "(hermes) is only a fallback")
	for _, r := range []Recipe{{}, {ChatTemplate: "<tool_call>"}, {ChatTemplate: "plain", Flags: []string{toolParser, "hermes"}}} {
		unittest.Equal(t, r.ChatTemplate, vLLM().ParserNote(r), "")
	}
}
