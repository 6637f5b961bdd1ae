package input

import (
	"strings"
	"unicode"
)

// splitCommand splits a command line into words, with a shell's quotes and backslashes. It
// reports false if the line needs a shell: for a pipe, a redirection, a variable, a pattern or
// several commands.
func splitCommand(line string) (words []string, ok bool) {
	var word strings.Builder
	var open rune // the quote that is open
	inWord, afterBackslash := false, false
	for _, c := range strings.TrimSpace(line) {
		switch {
		case afterBackslash:
			afterBackslash = false
			if c == '\n' {
				continue
			}
			if open == '"' && !strings.ContainsRune("\"\\$`", c) {
				word.WriteByte('\\')
			}
			word.WriteRune(c)
		case c == open:
			open = 0
		case open == '\'':
			word.WriteRune(c)
		case c == '\\':
			afterBackslash = true
			continue
		case c == '$', c == '`':
			return nil, false
		case open == '"':
			word.WriteRune(c)
		case c == '"', c == '\'':
			open = c
		case strings.ContainsRune("|&;<>()*?[{\n", c), !inWord && (c == '~' || c == '#'), c == '=' && len(words) == 0:
			return nil, false
		case unicode.IsSpace(c):
			if inWord {
				words = append(words, word.String())
			}
			word.Reset()
			inWord = false
			continue
		default:
			word.WriteRune(c)
		}
		inWord = true
	}
	if inWord {
		words = append(words, word.String())
	}
	return words, open == 0 && !afterBackslash
}
