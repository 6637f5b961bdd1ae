package models

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAnswerIsPrintedWithoutEscapeCodes(t *testing.T) {
	delta := func(field, text string) string {
		return `data: {"choices":[{"delta":{"` + field + `":"` + text + `"}}]}` + "\n\n"
	}
	for what, c := range map[string]struct{ events, out, notes, err string }{
		"split escape codes": {": wait\n\n" + delta("content", `a\u001b`) + delta("content", `]0;x\u0007\r\u009b\tb`) + "data: [DONE]\n", "a]0;x\tb\n", "", ""},
		"reasoning":          {delta("reasoning_content", "hm") + delta("content", `yes\n`), "yes\n", "hm\n", ""},
		"a lost engine":      {delta("content", "a") + `data: {"error":{"message":"it ended"}}`, "a\n", "", "it ended"},
		"no stream":          {`{"choices":[{"message":{"content":"whole"}}]}`, "whole\n", "", ""},
		"after a newline":    {"\n" + `{"choices":[{"message":{"content":"whole"}}]}`, "whole\n", "", ""},
		"lines of JSON":      {strings.ReplaceAll(delta("content", "a")+delta("content", "b"), "data: ", ""), "ab\n", "", ""},
		"no answer":          {"<html>", "", "", "expected a chat completion"},
	} {
		var out, notes strings.Builder
		p := answerPrinter{out: &out, notes: &notes, onFirst: func() {}}
		unittest.Contains(t, what, p.print(strings.NewReader(c.events)), c.err)
		unittest.Equal(t, what, []string{out.String(), notes.String()}, []string{c.out, c.notes})
	}
}

func TestPasteAfterTypedTextIsOnePrompt(t *testing.T) {
	e := newLineEditor(os.Stdin, io.Discard)
	e.input.in.Reset(strings.NewReader("Summarise: \x1b[200~one\rtwö\x1b[201~\r\x1b[200~a\rb\x1b[201~\rtyped\r"))
	for _, want := range [][]string{{"Summarise: one", "twö"}, {"a", "b"}, {"typed"}} {
		lines, err := e.readLines()
		unittest.Equal(t, "error", err, nil)
		unittest.Equal(t, "prompt", lines, want)
	}
}
