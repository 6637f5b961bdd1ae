package work

import "strings"

// CommandText writes a task's command. For a Slurm job that is what its user typed, and not gpupool's supervisor.
func CommandText(words []string) string {
	if len(words) < 4 || words[1] != "slurm" || words[2] != "_job" {
		return strings.Join(words, " ")
	}
	text := strings.Join(words[3:], " ")
	if script, ok := strings.CutPrefix(text, "--script="); ok {
		return strings.TrimSpace("sbatch " + script)
	}
	if strings.HasPrefix(text, "--wrap=") {
		return "sbatch " + text
	}
	return text
}
