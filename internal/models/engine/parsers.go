package engine

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// parserRule selects a parser for chat templates that contain all its space-separated markers. name is
// "VLLM_NAME|SGLANG_NAME", or a single name if both agree. Here "|" is a separator, and does not mark an abbreviation.
// "auto" uses SGLang's own detection, which older releases lack.
//
// The first matching rule wins. Two kinds of marker are not in templates, but are appended by Recipe.matchTemplate:
// "architecture:NAME" and "prompt:<think>".
//
// For example, {"<arg_key>", "glm45|glm"} selects glm45 for vLLM and glm for SGLang if the template contains <arg_key>.
type parserRule struct{ markers, name string }

var (
	toolRules = []parserRule{
		{"<|channel|>", "openai|gpt-oss"},
		{"<|tool_call>", "gemma4"},
		{"<minimax:tool_call>", "minimax_m2|minimax-m2"},
		{"<mm:think>", "minimax_m3|auto"},
		{"<seed:tool_call>", "seed_oss|auto"},
		{"<|tool_calls_section_begin|>", "kimi_k2"},
		{"<arg_key> architecture:BailingMoeV3", "ling3"}, // These two may omit the newline that SGLang's glm requires.
		{"<arg_key> architecture:Laguna", "poolside_v1"},
		{"<tool_call>{function-name}<arg_key>", "glm47"},
		{"<arg_key>", "glm45|glm"},
		{"<tool_call> <function=", "qwen3_coder"},
		{"<atem:invoke architecture:MuseSpark", "muse"},
		{"<atem:invoke", "muse_glimmer|muse"},
		{"｜DSML｜ architecture:DeepseekV41", "deepseek_v41|deepseekv41"},
		{"｜DSML｜ function_calls", "deepseek_v32|deepseekv32"},
		{"｜DSML｜", "deepseek_v4|auto"},
		{"<｜tool▁calls▁begin｜> architecture:Deepseek ```json", "deepseek_v3|deepseekv3"}, // Its distillations lack these tokens.
		{"<｜tool▁calls▁begin｜> architecture:Deepseek", "deepseek_v31|deepseekv31"},
		{"[TOOL_CALLS]", "mistral"},
		{"<|header_start|>", "llama4_pythonic|pythonic"},
		{"<|start_header_id|> ipython", "llama3_json|llama3"},
		{"<|start_of_role|> <|tool_call|>", "granite|auto"},
		{"architecture:Lfm2", "lfm2"},
		{"architecture:Olmo3", "olmo3|auto"},
		{"<|START_ACTION|> architecture:Cohere2Moe", "cohere_command4|auto"},
		{"<|START_ACTION|>", "cohere_command3|auto"},
		{"<tool_call>", "hermes|qwen"},
	}
	reasoningRules = []parserRule{
		{"<|channel|>", "openai_gptoss|gpt-oss"},
		{"<|tool_call>", "gemma4"},
		{"<arg_key> architecture:BailingMoeV3", "ling3"},
		{"<arg_key> architecture:Laguna", "poolside_v1"},
		{"<arg_key>", "glm45"},
		{"<minimax:tool_call>", "minimax_m2|minimax"},
		{"<mm:think>", "minimax_m3|auto"},
		{"<seed:think>", "seed_oss|auto"},
		{"[THINK]", "mistral"},
		{"<think> <|tool_calls_section_begin|>", "kimi_k2"},
		{"<think> architecture:Olmo3", "olmo3|auto"},
		{"<atem:invoke architecture:MuseSpark", "muse"},
		{"<atem:invoke", "muse_glimmer|muse"},
		{"<think> architecture:DeepseekV41", "deepseek_v41|deepseek-v41"},
		{"<think> architecture:DeepseekV4", "deepseek_v4|auto"},
		{"<think> architecture:Deepseek thinking", "deepseek_v3|deepseek-v3"},
		{"<think> enable_thinking", "qwen3"},
		{"prompt:<think>", "deepseek_r1|deepseek-r1"},
		{"<｜Assistant｜> split('</think>')", "deepseek_r1|deepseek-r1"}, // Some R1 templates only strip earlier thoughts.
	}
)

// parsers names a model's parsers as parserRule does. "" is none.
type parsers struct{ tools, reasoning string }

// fallbackParsers are for a chat model whose format is unknown. Clients often send tools by habit, and vLLM rejects them
// without a parser.
var fallbackParsers = parsers{"hermes|auto", "|auto"}

// architectureRules are for families with a format of their own. Some ship no template, because the engines have that format
// built in (tokenizer_mode in vllm/config/model.py; _architecture_auto_parsers in SGLang). The first matching prefix wins.
var architectureRules = []struct {
	prefix string
	parsers
}{
	{"DeepseekV41", parsers{"deepseek_v41|deepseekv41", "deepseek_v41|deepseek-v41"}},
	{"DeepseekV4", parsers{"deepseek_v4|deepseekv4", "deepseek_v4|deepseek-v4"}},
	{"DeepseekV32", parsers{"deepseek_v32|deepseekv32", "deepseek_v3|deepseek-v3"}},
	{"KimiK3", parsers{"kimi_k3", "kimi_k3"}},
	{"Qwen4Moe", parsers{"qwen4", "qwen4"}},
	{"Inkling", parsers{"inkling|auto", "inkling|auto"}},
	{"Ergo", parsers{"ergo", "ergo"}},
	{"HYV4", parsers{"hy_v4|auto", "hy_v4|auto"}},
	{"HYV3", parsers{"hy_v3|auto", "hy_v3|auto"}},
	{"MuseGlimmer", parsers{"muse_glimmer|muse", "muse_glimmer|muse"}},
	{"MuseSpark", parsers{"muse", "muse"}},
	{"BailingMoeV3", parsers{"ling3", "ling3"}},
	{"MiniMaxM3", parsers{"minimax_m3|auto", "minimax_m3|auto"}},
	{"MiniMaxM2", parsers{"minimax_m2|minimax-m2", "minimax_m2|minimax"}},
	{"GptOss", parsers{"openai|gpt-oss", "openai_gptoss|gpt-oss"}},
	{"Gemma4", parsers{"gemma4", "gemma4"}},
	{"GlmMoeDsa", parsers{"glm47", "glm45"}},
	{"SeedOss", parsers{"seed_oss|auto", "seed_oss|auto"}},
	{"Apertus", parsers{"apertus|auto", ""}},
}

// parsers selects a model's parsers. The chat template says in which format a model was taught to answer, also for
// a fine-tune whose architecture suggests another. The architecture fills in what the template leaves open.
func (r Recipe) parsers() parsers {
	if r.Files.Task != modelfile.Generate {
		return parsers{}
	}
	var family parsers
	for _, rule := range architectureRules {
		if strings.HasPrefix(r.Files.Architecture, rule.prefix) {
			family = rule.parsers
			break
		}
	}
	if r.ChatTemplate == "" { // Outside those families, it does not chat.
		return family
	}
	tools := cmp.Or(r.matchTemplate(toolRules), family.tools, fallbackParsers.tools)
	if vllmName(tools) != vllmName(family.tools) { // It was taught another format.
		family = parsers{}
	}
	return parsers{tools, cmp.Or(r.matchTemplate(reasoningRules), family.reasoning, fallbackParsers.reasoning)}
}

// matchTemplate returns the name of the first rule that matches, or "".
func (r Recipe) matchTemplate(rules []parserRule) string {
	text := r.ChatTemplate + " architecture:" + r.Files.Architecture
	if strings.LastIndex(text, "<think>") > max(strings.LastIndex(text, "add_generation_prompt"), strings.LastIndex(text, "</think>")) {
		text += " prompt:<think>" // The generation prompt ends inside an open <think> block.
	}
	isMissing := func(marker string) bool { return !strings.Contains(text, marker) }
	for _, rule := range rules {
		if !slices.ContainsFunc(strings.Fields(rule.markers), isMissing) {
			return rule.name
		}
	}
	return ""
}

func vllmName(names string) string {
	name, _, _ := strings.Cut(names, "|")
	return name
}

func sglangName(names string) string { return names[strings.IndexByte(names, '|')+1:] }

// ParserNote returns a sentence if the command for a recipe has a tool-call parser that is only a fallback, or else "".
func (k Kind) ParserNote(r Recipe) string {
	guesses := k.Compose(r).Optional
	i := slices.Index(guesses, toolParser)
	if i < 0 || r.parsers().tools != fallbackParsers.tools {
		return ""
	}
	return "Its parser for tool calls (" + guesses[i+1] + ") is only a fallback, because gpupool does not recognise its chat format. " +
		"If it calls tools or reasons, give the engine's " + toolParser + " and " + reasoningParser + "."
}
