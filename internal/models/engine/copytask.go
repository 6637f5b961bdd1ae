package engine

import "strings"

// CopyTask is a prompt of a PauseTrial, for a caller that sends its own requests. It has one right continuation.
type CopyTask struct {
	Prompt string
	cycle  string // that the right answer repeats
}

// DrawCopyTasks draws the lists of a trial, for a model that needs no BOS token.
func DrawCopyTasks() (tasks []CopyTask) {
	trial := new(Client).NewPauseTrial(Abilities{}, nil)
	defer trial.Close()
	for _, l := range trial.lists {
		cue := " " + strings.Join(strings.Fields(l.cycle)[:cueWords], " ")
		tasks = append(tasks, CopyTask{Prompt: strings.Repeat(l.cycle, 3) + cue, cycle: l.cycle[len(cue):] + cue})
	}
	return tasks
}

// PromptOf returns a prompt with the same continuation, and about so many tokens, but no fewer than Prompt has.
func (t CopyTask) PromptOf(tokens int) string {
	const cycleTokens = listWords + 1
	cycles := (tokens - cueWords + cycleTokens/2) / cycleTokens
	return strings.Repeat(t.Prompt[:len(t.cycle)], max(cycles-3, 0)) + t.Prompt
}

// CopyWords returns the words of which the lists are made.
func CopyWords() []string { return strings.Fields(trialWords) }

// RightBytes returns the length of the beginning of an answer that is a right copy.
func (t CopyTask) RightBytes(answer string) int {
	for i := range len(answer) {
		if answer[i] != t.cycle[i%len(t.cycle)] {
			return i
		}
	}
	return len(answer)
}
