package forecast

import (
	"strings"
	"unicode/utf8"
)

// maxTextLen is the length to which names are truncated.
const maxTextLen = 64

// namePattern replaces the numbers and generated IDs in a task's name with '#', so that the runs of one job get the
// same pattern. For example, "train-v12-3fa9c01" becomes "train-v#-#". It returns "" if no letters remain.
func namePattern(name string) string {
	var buf [maxTextLen + 1]byte
	out := buf[:0]
	hasLetters := false
	for i := 0; i < len(name) && len(out) < maxTextLen; {
		if n := uuidLen(name[i:]); n > 0 {
			out = append(out, '#')
			i += n
			continue
		}
		n := wordLen(name[i:])
		switch {
		case n == 0: // Punctuation is kept.
			out = append(out, name[i])
			i++
		case isGeneratedID(name[i : i+n]):
			out = append(out, '#')
			i += n
		default:
			var wordHasLetters bool
			out, wordHasLetters = foldDigits(out, name[i:i+n])
			hasLetters = hasLetters || wordHasLetters
			i += n
		}
	}
	if !hasLetters {
		return ""
	}
	return sanitize(string(out))
}

// sanitize truncates s and makes it valid UTF-8, so that it survives a JSON round trip.
func sanitize(s string) string { return strings.ToValidUTF8(s[:min(len(s), maxTextLen)], "?") }

// foldDigits appends a word with each number replaced by '#', and reports whether it has letters.
func foldDigits(out []byte, s string) (extended []byte, hasLetters bool) {
	for i := 0; i < len(s) && len(out) < maxTextLen; i++ {
		switch {
		case !isDigit(s[i]):
			out = append(out, s[i])
			hasLetters = true
		case i == 0 || !isDigit(s[i-1]):
			out = append(out, '#')
		}
	}
	return out, hasLetters
}

// uuidLen is the length of the UUID at the start of s, 0 if there is none.
func uuidLen(s string) int {
	const length = 36
	if len(s) < length || wordLen(s[length-1:]) > 1 { // No letter or digit may follow the UUID.
		return 0
	}
	for i := range length {
		wantDash := i == 8 || i == 13 || i == 18 || i == 23
		if wantDash != (s[i] == '-') || !wantDash && !isHex(s[i]) {
			return 0
		}
	}
	return length
}

// wordLen is the length of the letters and digits at the start of s. Bytes beyond ASCII
// are letters.
func wordLen(s string) int {
	n := 0
	for n < len(s) && (isDigit(s[n]) || isLetter(s[n])) {
		n++
	}
	return n
}

// isGeneratedID reports whether a word is probably generated: hexadecimal and at least as long as a short git hash,
// or alternating letters and digits as in a pod's suffix.
func isGeneratedID(s string) bool {
	alternations := 0
	digits := 0
	allHex := true
	for i := range len(s) {
		if isDigit(s[i]) {
			digits++
		}
		if i > 0 && isDigit(s[i]) != isDigit(s[i-1]) {
			alternations++
		}
		allHex = allHex && isHex(s[i])
	}
	return allHex && digits > 0 && len(s) >= 7 || alternations >= 4
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// isLetter accepts ASCII letters (c|0x20 is the lower case) and all bytes beyond ASCII.
func isLetter(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' || c >= utf8.RuneSelf }

func isHex(c byte) bool { return isDigit(c) || 'a' <= c|0x20 && c|0x20 <= 'f' }

// HashCommand hashes a command, ignoring numbers and generated IDs, so that the runs of a parameter sweep count as one
// command. The result is the FNV-1a hash of the remaining letters, and never 0.
func HashCommand(command []string) uint32 {
	const offset, prime = 2166136261, 16777619
	hash := uint32(offset)
	for _, arg := range command {
		for i := 0; i < len(arg); {
			if n := uuidLen(arg[i:]); n > 0 {
				i += n
				continue
			}
			w := arg[i : i+max(wordLen(arg[i:]), 1)]
			i += len(w)
			if isGeneratedID(w) {
				continue
			}
			for k := range len(w) {
				if isLetter(w[k]) {
					hash = (hash ^ uint32(w[k])) * prime
				}
			}
		}
	}
	return max(hash, 1)
}
