package format

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Command writes a task's command. For a Slurm job that is what its user typed, and not gpupool's supervisor.
func Command(t apitype.Task) string { return work.CommandText(t.Command) }

// Names returns a name of about width characters for each task, by ID. A task without a name is called by its command.
// If shortened commands would look alike, they keep the words in which they differ.
func Names(tasks []apitype.Task, width int) map[uint64]string {
	names, alike := map[uint64]string{}, map[string][]apitype.Task{}
	for _, t := range tasks {
		short := Truncate(Command(t), width)
		if names[t.ID] = cmp.Or(t.Name, short); t.Name == "" && short != Command(t) {
			alike[short] = append(alike[short], t)
		}
	}
	for _, group := range alike { // map order is irrelevant: each task is in one group
		commands := make([][]string, len(group))
		for i, t := range group {
			commands[i] = strings.Fields(Command(t))
		}
		differs := differingWords(commands)
		for i, t := range group {
			if slices.Contains(differs, true) && len(commands[i]) > 0 {
				names[t.ID] = abbreviate(commands[i], differs, width)
			}
		}
	}
	return names
}

// differingWords reports for each position whether the commands differ there.
func differingWords(commands [][]string) (differs []bool) {
	shortest := len(commands[0])
	for _, words := range commands {
		shortest = min(shortest, len(words))
		for i, word := range words {
			if i == len(differs) {
				differs = append(differs, false)
			}
			differs[i] = differs[i] || i >= len(commands[0]) || word != commands[0][i]
		}
	}
	for i := shortest; i < len(differs); i++ {
		differs[i] = true
	}
	return differs
}

// abbreviate keeps the words that differ, each with its flag, and as much of the start as there is room for.
func abbreviate(words []string, differs []bool, width int) string {
	var kept []string
	first := len(words) // of those that are kept
	for i, word := range words {
		isTheirFlag := i+1 < len(words) && differs[i+1] && strings.HasPrefix(word, "-")
		if differs[i] || isTheirFlag {
			kept, first = append(kept, word), min(first, i)
		}
	}
	tail := []rune(strings.Join(kept, " "))
	if room := width - len(tail) - 1; room > 1 {
		return strings.TrimSpace(Truncate(strings.Join(words[:first], " "), room) + " " + string(tail))
	}
	return "…" + string(tail[max(len(tail)-width+1, 0):]) // Values and file names differ at their ends.
}
