package main

import (
	"encoding/json"
	"slices"
	"strings"
)

// A language model continues a list that its prompt has repeated. This file imitates that, and the ways in which a pause
// has damaged answers.

// copiedRun is how many different words in a row make a repetition.
const copiedRun = 4

// continuation returns the words that follow the prompt's last ones where they first occur, up to their next occurrence.
// It returns nil unless the prompt ends with a repetition.
func continuation(prompt json.RawMessage) []string {
	var text string
	_ = json.Unmarshal(prompt, &text) // Any other prompt has no words.
	words := strings.Split(text, " ") // A newline stays with its word.
	end := words[max(len(words)-copiedRun, 0):]
	if len(slices.Compact(slices.Sorted(slices.Values(end)))) < copiedRun {
		return nil
	}
	var after []int
	for i := copiedRun; i <= len(words); i++ {
		if slices.Equal(words[i-copiedRun:i], end) {
			after = append(after, i)
		}
	}
	if len(after) < 2 {
		return nil
	}
	return words[after[0]:after[1]]
}

// damage returns what the client gets for a token. resumes says that it is the first after a wake.
func (s *sequence) damage(fault, token string, resumes bool) string {
	previous := s.lastToken
	s.lastToken = token
	s.erased = s.erased || resumes && fault == "erased" // as if a sleep did not preempt requests (v1/engine/core.py, sleep)
	switch {
	case s.erased:
		return " " + garbage
	case resumes && fault == "loses": // vLLM issue 42043
		return ""
	case resumes && fault == "repeats":
		return previous + token
	}
	return token
}
