package engine

import (
	"cmp"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// flag is one option of a command line.
type flag struct {
	name   string   // with its dashes; underscores have become dashes, as in the engines' parsers
	values []string // every word up to the next option
}

// flags is an engine's parsed command line.
type flags struct {
	program    []string // any launcher and the program, up to and including the subcommand or the Python module
	positional []string // before the first option
	options    []flag
}

// parseFlags splits a command. isProgram recognises the word that names the engine; words before it, as in
// "uv run --with x vllm serve", belong to a launcher. Without such a word the first word is the program.
func parseFlags(command []string, isProgram func(word string) bool) flags {
	// start is the index of the first word after the program and its subcommand.
	start := min(max(findProgram(command, isProgram)+1, 1), len(command))
	if start < len(command) && command[start] == "serve" {
		start++
	}
	f := flags{program: command[:start]}
	for _, word := range command[start:] {
		switch last := len(f.options) - 1; {
		case isOption(word):
			name, value, joined := strings.Cut(word, "=")
			option := flag{name: strings.ReplaceAll(name, "_", "-")}
			if joined {
				option.values = []string{value}
			}
			f.options = append(f.options, option)
		case last < 0: // There has been no option yet.
			f.positional = append(f.positional, word)
		default:
			f.options[last].values = append(f.options[last].values, word)
		}
	}
	return f
}

// findProgram returns the index of the word that names the engine, or -1. The value of a long option does not count,
// unless the engine's subcommand follows it.
func findProgram(command []string, isProgram func(word string) bool) int {
	for i, word := range command {
		// A word is a value if it follows "--name", but not if it follows a bare "--" or "--name=value".
		isValue := i > 0 && len(command[i-1]) > 2 && strings.HasPrefix(command[i-1], "--") && !strings.Contains(command[i-1], "=")
		if isProgram(word) && (!isValue || first(command[i+1:]) == "serve") {
			return i
		}
	}
	return -1
}

// isOption tells an option from a value, such as -1.
func isOption(word string) bool {
	return len(word) > 1 && word[0] == '-' && word[1] != '.' && (word[1] < '0' || word[1] > '9')
}

// matches reports whether the flag has one of these spellings. Python's argparse accepts any unambiguous prefix of an
// option, so a spelling may mark where it can be cut short: "--gpu-mem|ory-utilization". A key of a JSON option
// (--speculative-config.model) counts as that option.
func (f flag) matches(spellings ...string) bool {
	name, _, _ := strings.Cut(f.name, ".")
	return slices.ContainsFunc(spellings, func(s string) bool {
		shortest, rest, _ := strings.Cut(s, "|")
		return strings.HasPrefix(name, shortest) && strings.HasPrefix(shortest+rest, name)
	})
}

func (f flags) has(spellings ...string) bool {
	return slices.ContainsFunc(f.options, func(o flag) bool { return o.matches(spellings...) })
}

// last returns the values of an option's last occurrence, which is the one that counts.
func (f flags) last(spellings ...string) []string {
	for _, o := range slices.Backward(f.options) {
		if o.matches(spellings...) {
			return o.values
		}
	}
	return nil
}

// value returns the value of an option, or "".
func (f flags) value(spellings ...string) string { return first(f.last(spellings...)) }

// valueIfAboveOne returns the value of an option that defaults to 1, or 0 if it is absent or 1.
func (f flags) valueIfAboveOne(spellings ...string) int {
	if n := f.product(spellings); n > 1 {
		return n
	}
	return 0
}

// maxConcurrency returns an engine's limit of concurrent requests. Without the option it returns defaultLimit, or 0
// (unknown) if a configuration file may set the limit.
func (f flags) maxConcurrency(defaultLimit int, spellings ...string) int {
	if f.has("--config") {
		defaultLimit = 0
	}
	return cmp.Or(int(min(parseCount(f.value(spellings...)), 1<<20)), defaultLimit)
}

// product multiplies the values of options that default to 1. Each option is a list of its spellings.
// Each value is capped at 1024, to prevent overflow.
func (f flags) product(options ...[]string) int {
	n := int64(1)
	for _, spellings := range options {
		n *= min(max(parseCount(f.value(spellings...)), 1), 1<<10)
	}
	return int(n)
}

func first(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return words[0]
}

// parseCount reads a number as vLLM and SGLang do: 32k is 32,000, and 32K or 32Ki is 32,768. Anything that is not a
// positive number, such as "auto" or -1, is 0.
func parseCount(text string) int64 {
	text, binary := strings.CutSuffix(strings.TrimSpace(text), "i")
	scale := 1.0
	if n := len(text) - 1; n > 0 {
		// |0x20 lowercases the suffix. power is 1 for k, 2 for m and so on, or 0 without a suffix.
		if power := strings.IndexByte("kmgt", text[n]|0x20) + 1; power > 0 {
			base := 1000.0
			if binary || text[n] < 'a' { // Ki, or an uppercase suffix
				base = 1024
			}
			text = text[:n]
			scale = math.Pow(base, float64(power))
		}
	}
	n, err := strconv.ParseFloat(strings.ReplaceAll(text, "_", ""), 64)
	n *= scale
	if err != nil || !(n > 0 && n < 1<<60) { // This form also rejects NaN.
		return 0
	}
	return int64(n)
}

// parseSICount is parseCount for SGLang, where 1M is a million and only 1Mi is binary.
func parseSICount(text string) int64 { return parseCount(strings.ToLower(text)) }

// parseShare reads a fraction of a GPU. Anything else is 0.
func parseShare(text string) float64 {
	share, err := strconv.ParseFloat(text, 64)
	if err != nil || !(share > 0 && share <= 1) {
		return 0
	}
	return share
}

// IsScript reports whether a command is a script for a shell, to which no option can be added.
//
// It matches "sh -c …" and variants such as "bash -lc …".
func IsScript(command []string) bool {
	return len(command) > 1 && strings.HasSuffix(filepath.Base(command[0]), "sh") &&
		strings.HasPrefix(command[1], "-") && !strings.HasPrefix(command[1], "--") && strings.HasSuffix(command[1], "c")
}
