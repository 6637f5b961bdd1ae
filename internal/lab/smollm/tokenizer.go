package smollm

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// tokenizer is GPT-2's byte-level BPE, whose vocabulary spells each byte as a printable letter.
type tokenizer struct {
	ids     map[string]int
	words   map[int]string
	ranks   map[string]int // of each merge "left right"; the lowest is applied first
	letters [256]rune      // maps each byte to the rune that represents it in the vocabulary
}

// wordPattern is GPT-2's pre-tokenisation pattern, except that it splits numbers into single digits. It lacks the
// look-ahead that attaches the last of several spaces to the next word, so such text needs one extra token.
var wordPattern = lazyregexp.New(`'(?:s|t|re|ve|m|ll|d)| ?\pL+|\pN| ?[^\s\pL\pN]+|\s+`)

func readTokenizer(path string) (*tokenizer, error) {
	var file struct {
		Model struct {
			Vocab  map[string]int `json:"vocab"`
			Merges []string       `json:"merges"`
		} `json:"model"`
	}
	if err := readJSON(path, &file); err != nil {
		return nil, err
	}
	t := &tokenizer{ids: file.Model.Vocab, words: map[int]string{}, ranks: map[string]int{}}
	for word, id := range t.ids {
		t.words[id] = word
	}
	for rank, merge := range file.Model.Merges {
		t.ranks[merge] = rank
	}
	// A byte that is printable in Latin-1 stands for itself. Control characters, spaces and the soft hyphen get the
	// runes from 256 up.
	nextSubstitute := rune(256)
	for b := range rune(256) {
		t.letters[b] = b
		if b <= ' ' || b >= 0x7f && b <= 0xa0 || b == 0xad {
			t.letters[b] = nextSubstitute
			nextSubstitute++
		}
	}
	return t, nil
}

// encode converts text to token ids. It drops the few control characters that the vocabulary lacks.
func (t *tokenizer) encode(text string) (tokens []int) {
	for _, word := range wordPattern().FindAllString(text, -1) {
		parts := make([]string, len(word))
		for i := range len(word) {
			parts[i] = string(t.letters[word[i]])
		}
		for i := t.bestMerge(parts); i >= 0; i = t.bestMerge(parts) {
			parts = slices.Replace(parts, i, i+2, parts[i]+parts[i+1])
		}
		for _, part := range parts {
			if id, ok := t.ids[part]; ok {
				tokens = append(tokens, id)
			}
		}
	}
	return tokens
}

// bestMerge returns the index of the pair to merge next, or -1.
func (t *tokenizer) bestMerge(parts []string) int {
	best, lowest := -1, len(t.ranks)
	for i := range len(parts) - 1 {
		if rank, ok := t.ranks[parts[i]+" "+parts[i+1]]; ok && rank < lowest {
			best, lowest = i, rank
		}
	}
	return best
}

// decode returns a token's bytes, which may be part of a character.
func (t *tokenizer) decode(token int) string {
	var text strings.Builder
	for _, letter := range t.words[token] {
		text.WriteByte(byte(slices.Index(t.letters[:], letter)))
	}
	return text.String()
}
