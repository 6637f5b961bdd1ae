package api

import "testing"

// Replay removes terminal queries and keeps all other output.
func TestWithoutQueries(t *testing.T) {
	for said, want := range map[string]string{
		"plain é 漢\r\n":                           "plain é 漢\r\n",
		"\x1b[1;31mred\x1b[m\x1b[?1049h\x1b[2J":   "\x1b[1;31mred\x1b[m\x1b[?1049h\x1b[2J",
		"a\x1b[6nb\x1b[cc\x1b[>cd\x1b[?6ne":       "abcde",
		"a\x1b]11;?\x07b\x1b]0;title\x07c":        "ab\x1b]0;title\x07c",
		"a\x1bP+q544e\x1b\\b\x1b[18tc\x1b[22;0td": "abc\x1b[22;0td",
		"a\x1b[?2026$pb\x1b[>qc\x1b[?ud\x05e":     "abcde",
		"a\x1b[2 qb\x1b[!pc":                      "a\x1b[2 qb\x1b[!pc",
	} {
		if got := string(withoutQueries([]byte(said))); got != want {
			t.Errorf("%q is shown as %q, want %q", said, got, want)
		}
	}
}
