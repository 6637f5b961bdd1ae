package input

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

// eachSeed runs a property with fixed seeds, so that every run checks the same cases.
func eachSeed(t *testing.T, property func(t *testing.T, rng *rand.Rand)) {
	t.Helper()
	for seed := range uint64(300) {
		property(t, rand.New(rand.NewPCG(seed, 0)))
		if t.Failed() {
			t.Fatalf("failed with seed %d", seed)
		}
	}
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// saved returns text as some editor saves it: with random line ends and a random encoding.
func saved(rng *rand.Rand, text string) []byte {
	text = pick(rng, text, strings.TrimSuffix(text, "\n"), text+"\n \n")
	text = strings.ReplaceAll(text, "\n", pick(rng, "\n", "\r\n", "\r"))
	switch rng.IntN(5) {
	case 0:
		return []byte(byteOrderMark + text)
	case 1:
		return asUTF16(binary.LittleEndian, byteOrderMark+text)
	case 2:
		return asUTF16(binary.BigEndian, byteOrderMark+text)
	}
	return []byte(text)
}

func asUTF16(order binary.AppendByteOrder, text string) (b []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return b
}

func asUTF32(order binary.AppendByteOrder, text string) (b []byte) {
	for _, c := range text {
		b = order.AppendUint32(b, uint32(c))
	}
	return b
}

// formats has a reader of each format, with a file's first line and a line that may follow any number of times.
var formats = map[string]struct {
	first, next string
	read        func([]byte) error
}{
	"YAML":   {"command:\n", "- é\n", func(b []byte) error { _, err := decodeYAML(b); return err }},
	"env":    {"A=1\n", "# é\n", func(b []byte) error { _, _, err := Env("f", b); return err }},
	"secret": {"key\n", "é\n", func(b []byte) error { _, err := Secret("f", b); return err }},
	"CSV":    {header, "2026-11-03,é,1\n", func(b []byte) error { _, _, err := readSamples(bytes.NewReader(b), true); return err }},
	"JSON": {`{"name": "\ud83d"}` + "\n", `{"name": "é"}` + "\n", func(b []byte) error {
		_, err := NewTable("f", bytes.NewReader(b), TableOptions{Known: []string{"name"}, JSON: true})
		return err
	}},
}

func TestOtherEncodingsAreRefused(t *testing.T) {
	for name, f := range formats {
		for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
			for _, text := range []string{f.first, f.first + f.next} {
				for _, file := range [][]byte{asUTF16(order, text), asUTF32(order, text), asUTF32(order, byteOrderMark+text)} {
					wantError(t, name+" "+string(file), f.read(file), 1, "zero byte")
				}
			}
		}
	}
}

func TestInvalidUTF8IsRefusedWithItsLine(t *testing.T) {
	for name, f := range formats {
		for _, good := range []int{0, 3, 6000} { // The last is beyond the sample of a table.
			for _, lineEnd := range []string{"\n", "\r\n", "\r"} {
				text := f.first + strings.Repeat(f.next, good)
				if err := f.read([]byte(strings.ReplaceAll(text, "\n", lineEnd))); err != nil {
					t.Errorf("%s: %v", name, err)
				}
				text += strings.ReplaceAll(f.next, "é", "\xe9") + f.next
				wantError(t, name, f.read([]byte(strings.ReplaceAll(text, "\n", lineEnd))), good+2, "save the file as UTF-8")
			}
		}
	}
}

func TestMarkdownFenceIsRefused(t *testing.T) {
	for name, x := range map[string]struct {
		line int
		want string
	}{"YAML": {1, "not valid YAML"}, "env": {1, "KEY=VALUE"}, "CSV": {4, "expected 3 fields"}} {
		f := formats[name]
		err := f.read([]byte("```\n" + f.first + f.next + "```\n"))
		wantError(t, name, err, x.line, x.want)
		wantError(t, name, err, x.line, "Markdown fence")
	}
}

// wantError fails unless err is an Error at the line, with the words.
func wantError(t *testing.T, name string, err error, line int, words string) {
	t.Helper()
	if e, ok := errors.AsType[*Error](err); !ok || e.Line != line || !strings.Contains(e.Msg, words) {
		t.Errorf("%.60q: got %v, want line %d and %q", name, err, line, words)
	}
}

// endless repeats a byte for ever.
type endless byte

func (e endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(e)
	}
	return len(p), nil
}

func TestReadAllNeverTruncates(t *testing.T) {
	if b, err := ReadAll("f", strings.NewReader("12345"), 5); err != nil || string(b) != "12345" {
		t.Errorf("at the limit: got %q, %v", b, err)
	}
	_, err := ReadAll("f", endless('x'), 5)
	wantError(t, "endless", err, 0, "limit of 5 bytes")
}

func TestSecretProperty(t *testing.T) {
	eachSeed(t, func(t *testing.T, rng *rand.Rand) {
		want := pick(rng, "hf_abc", "päss wörd", `a"b#c`, "xy😀")
		if got, err := Secret("f", saved(rng, want+"\n")); err != nil || got != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	})
	if got, err := Secret("f", []byte("line 1\r\nline 2\r\n\r\n")); err != nil || got != "line 1\r\nline 2" {
		t.Errorf("line ends inside a value must stay: got %q, %v", got, err)
	}
	_, err := Secret("f", []byte("p\xe4ss"))
	wantError(t, "Latin-1", err, 1, "not UTF-8")
}

func FuzzSecret(f *testing.F) {
	f.Add([]byte("\xff\xfea\x00\r\x00\n\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, err := Secret("f", b); err == nil && (!utf8.ValidString(got) || strings.HasSuffix(got, "\n")) {
			t.Errorf("%q gives %q", b, got)
		}
	})
}

func TestEnvProperty(t *testing.T) {
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`)
	eachSeed(t, func(t *testing.T, rng *rand.Rand) {
		var text string
		var want []string
		for range 1 + rng.IntN(5) {
			name := pick(rng, "LR", "export_dir", "a.b")
			value := pick(rng, "", "0.10", "first run", "a=b", "a#b", "$HOME", `C:\new`, `{"a": 1}`, "é")
			written := pick(rng, value, "'"+value+"'", `"`+escape.Replace(value)+`"`)
			text += pick(rng, "", "  # note\n", " \n") + pick(rng, "", "export ", "  ") + name + pick(rng, "=", " = ") + written + pick(rng, "", "  ", " # note") + "\n"
			want = append(want, name+"="+value)
		}
		if got, warnings, err := Env("f", saved(rng, "# x\n"+text)); err != nil || len(warnings) > 0 || !slices.Equal(got, want) {
			t.Errorf("%q: got %q, %v, %v, want %q", text, got, warnings, err, want)
		}
	})
}

func TestEnv(t *testing.T) {
	got, warnings, err := Env("f", []byte("# café\nKEY=\"a\nb\"\nMSG=bug #5\nQ=\"x\nR=\"y\"\n"))
	if want := []string{"KEY=a\nb", "MSG=bug #5", `Q="x`, "R=y"}; err != nil || !slices.Equal(got, want) || len(warnings) != 2 {
		t.Fatalf("got %q, %v, %v, want %q and two warnings", got, warnings, err, want)
	}
	wantError(t, "warning", warnings[0], 4, "may begin a comment")
	for text, want := range map[string]string{"A=1\nhunter2": "KEY=VALUE", "A=1\nset B=hunter2": "no space in KEY", "A=1\nB=hunter2\xe9": "not UTF-8", "A=1\nB=\x00": "zero byte"} {
		_, _, err := Env("f", []byte(text))
		wantError(t, text, err, 2, want)
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("the error shows a value: %v", err)
		}
	}
}

func FuzzEnv(f *testing.F) {
	f.Add([]byte("export A='1' # c\nB=\"x\\\"\ny\"\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		env, _, _ := Env("f", b)
		for _, entry := range env {
			if strings.Index(entry, "=") < 1 || !utf8.ValidString(entry) || strings.Contains(entry, "\x00") {
				t.Errorf("%q gives %q", b, entry)
			}
		}
	})
}

func TestSplitCommand(t *testing.T) {
	for line, want := range map[string][]string{
		"python3 train.py --lr=3":    {"python3", "train.py", "--lr=3"},
		`sh -c 'echo $A | wc' ""`:    {"sh", "-c", "echo $A | wc", ""},
		"a \\\n  b\\ c \"d\\\"\\n\"": {"a", "b c", `d"\n`},
		"a\u00a0b\t'c\u00a0' \\$D":   {"a", "b", "c\u00a0", "$D"},
		"a b\\\\\\\nc \"\\\\\\\n\"":  {"a", `b\c`, `\`},
		"time ! a '*' \\{b,c} d~ e#": {"time", "!", "a", "*", "{b,c}", "d~", "e#"},
	} {
		if got, ok := splitCommand(line, false); !ok || !slices.Equal(got, want) {
			t.Errorf("%q: got %q, %v, want %q", line, got, ok, want)
		}
	}
	for _, line := range []string{
		"a | b", "a > f", "a $B", `a "$B"`, "a *.py", "a ~/f", "A=1 a", "a\nb", "a 'b",
		"a # b", "a {b,c}", "a $'b'", "a `b`", `a \`, "a '\x00'", "a '\r\n'", strings.Repeat("$(", MaxFileBytes/2),
	} {
		if got, ok := splitCommand(line, false); ok {
			t.Errorf("%.60q needs a shell, and gives %q", line, got)
		}
	}
}

// FuzzSplitCommand checks that words come back from their quoted form.
func FuzzSplitCommand(f *testing.F) {
	f.Add(`a 'b c' "d\"" e\ f`)
	f.Fuzz(func(t *testing.T, line string) {
		words, ok := splitCommand(line, false)
		if !ok {
			return
		}
		quoted := ""
		for _, w := range words {
			quoted += " '" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
		if again, ok := splitCommand(quoted, false); !ok || !slices.Equal(again, words) {
			t.Errorf("%q gives %q, and quoted %q", line, words, again)
		}
	})
}

func TestPortNeedsNoShell(t *testing.T) {
	for line, want := range map[string]bool{"x --port $PORT": true, `x "--port=${PORT}"`: true, "x ${PORT}": true, "x $PORTS": false, "x ${PORT:-1}": false, "x $PORT $HOME": false} {
		if got, ok := splitCommand(line, true); ok != want || ok && !slices.Equal(got, strings.Fields(strings.ReplaceAll(line, `"`, ""))) {
			t.Errorf("%s: got %q and %v", line, got, ok)
		}
	}
}
