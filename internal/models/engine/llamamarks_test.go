package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWithMarks(t *testing.T) {
	const byFlags = "[--chat-template-file gpupool-marked.jinja --cache-reuse 0] [] gpupool-marked.jinja"
	const byVariable = "[] [LLAMA_ARG_CHAT_TEMPLATE] "
	script := func(line string) []string {
		return WithScriptCall([]string{"./serve.sh"}, "llama-server", strings.Fields(line))
	}
	for _, c := range []struct {
		command []string
		want    string
	}{
		{strings.Fields("llama-server -hf a/b --chat-template chatml"), byFlags},
		{strings.Fields("docker run -v /m:/m ghcr.io/ggml-org/llama.cpp:server -m /m/a.gguf"), byFlags},
		{[]string{"sh", "-c", "llama-server -m a.gguf"}, byVariable},
		{[]string{"./opaque"}, byVariable},
		{script("llama-server -m a.gguf"), byVariable},
		{script("llama-server -m a.gguf --chat-template-file /own.jinja"), "[] [] /own.jinja"},
	} {
		flags, env, files := llamaCPP().WithMarks(c.command, "T")
		var names []string
		var word, text string
		for _, entry := range env {
			name, value, _ := strings.Cut(entry, "=")
			names, text = append(names, name), value
		}
		for _, f := range files {
			word, text = f.Word, string(f.Content)
		}
		unittest.Equal(t, fmt.Sprint(c.command), fmt.Sprintf("%v %v %s", flags, names, word), c.want)
		unittest.Equal(t, "its template", text, markedTemplate("T"))
	}
}

func TestBeginsWithMark(t *testing.T) {
	for prompt, want := range map[string]bool{
		"0123abcd\nHi": true, "<s> <s>0123abcd\n": true, "0123abcd": false, "0123abcde\n": false, "0123abcx\n": false, "commit 0123abcd\n": false, "": false,
	} {
		unittest.Equal(t, prompt, BeginsWithMark(prompt, "<s>"), want)
	}
}

func TestCopiesBusySlots(t *testing.T) {
	for props, want := range map[LlamaProps]bool{
		{Build: "b9222-abc"}: false, {Build: "b13444-abc", FileType: "Q8_0"}: false, {Build: "b13445-abc", FileType: "Q8_0"}: true,
		{Build: "b1-abc"}: false, {Build: "b1-abc", FileType: "Q8_0"}: true,
	} {
		unittest.Equal(t, fmt.Sprint(props), props.CopiesBusySlots(), want)
	}
}
