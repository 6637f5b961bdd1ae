package input

import (
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

var (
	escapedRune   = lazyregexp.New(`(?s)\\(\$\{PORT}|.)`)
	quotedOrSpace = lazyregexp.New(`(?s)'[^']*'|"(\\.|[^"\\])*"|\\.|[\pZ\t\v\f\r\x85]`)
)

// splitCommand splits a command line into words, with a shell's quotes and backslashes. It
// reports false if the line needs a shell: for a pipe, a redirection, a variable, a pattern or
// several commands. With keepPort, $PORT and ${PORT} are ordinary text.
func splitCommand(line string, keepPort bool) (words []string, ok bool) {
	line = quotedOrSpace().ReplaceAllStringFunc(strings.TrimSpace(line), normaliseSpace)
	if strings.Contains(line, "\x00") || strings.Contains(line, "\r\n") { // The parser would drop a byte, even within quotes.
		return nil, false
	}
	var end uint
	for w, err := range syntax.NewParser().WordsSeq(strings.NewReader(line)) {
		if err != nil {
			return nil, false
		}
		skipped := strings.Trim(line[end:w.Pos().Offset()], " ") // a line break or a comment
		isHome := line[w.Pos().Offset()] == '~'
		end = w.End().Offset()
		special := `$*?[{\`
		if len(words) == 0 {
			special += "=" // a variable assignment before the command
		}
		if skipped != "" || isHome || !makeLiteral(w.Parts, special, keepPort) {
			return nil, false
		}
		word, err := expand.Literal(nil, w)
		if err != nil {
			return nil, false
		}
		words = append(words, word)
	}
	return words, strings.Trim(line[end:], " ") == ""
}

// normaliseSpace joins continued lines, and lets every kind of space separate words. A shell would not split at a no-break
// space, which comes with a command that was copied from a web page.
func normaliseSpace(s string) string {
	switch {
	case s == "\\\n":
		return ""
	case s[0] == '"':
		return escapedRune().ReplaceAllStringFunc(s, normaliseSpace)
	case strings.TrimSpace(s) == "":
		return " "
	}
	return s
}

// makeLiteral replaces the port's variable by its own text. It reports whether a shell would then expand nothing.
func makeLiteral(parts []syntax.WordPart, special string, keepPort bool) bool {
	for i, part := range parts {
		ok := false
		switch p := part.(type) {
		case *syntax.Lit:
			ok = !strings.ContainsAny(escapedRune().ReplaceAllString(p.Value, ""), special)
		case *syntax.SglQuoted:
			ok = !p.Dollar
		case *syntax.DblQuoted:
			ok = !p.Dollar && makeLiteral(p.Parts, "$", keepPort)
		case *syntax.ParamExp:
			var text strings.Builder
			_ = syntax.NewPrinter().Print(&text, p) // A builder does not fail.
			ok = keepPort && (text.String() == "$PORT" || text.String() == "${PORT}")
			parts[i] = &syntax.Lit{Value: text.String()}
		}
		if !ok {
			return false
		}
	}
	return true
}
