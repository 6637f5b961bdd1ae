package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// FollowGuide runs the "console run" blocks of a page in home, with more variables, and compares their output. Exported
// variables last for the page. It returns the commands whose exit code is not 0.
func (s *Server) FollowGuide(page, home string, env ...string) (failed []string) {
	t := s.T
	t.Helper()
	guide, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), page))
	if err != nil {
		t.Fatal(err)
	}
	steps := guideSteps(string(guide))
	if len(steps) < 4 {
		t.Fatalf("only %d commands are found in the guide: are its blocks still marked?", len(steps))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	number := regexp.MustCompile(`(?m)^\d+\n`) // Without a terminal, run -d also prints the bare task ID.
	keepExports := fmt.Sprintf("touch %[1]q; . %[1]q; trap 'export -p >%[1]q' EXIT\n", filepath.Join(t.TempDir(), "exports"))
	for _, step := range steps {
		cmd := exec.CommandContext(ctx, "bash", "-c", keepExports+strings.ReplaceAll(step.command, "127.0.0.1:8470", s.Addr))
		cmd.Dir = home
		cmd.Env = append(os.Environ(), "HOME="+home, "GPUPOOL_DATA="+s.Data, "GPUPOOL_TOKEN=", "GPUPOOL_SERVER=", "PATH="+home+":"+filepath.Dir(Binary(t))+":"+os.Getenv("PATH"))
		cmd.Env = append(cmd.Env, env...)
		said, err := cmd.CombinedOutput()
		if err != nil {
			failed = append(failed, step.command)
		}
		t.Logf("$ %s\n%s", step.command, said)
		said = number.ReplaceAll(said, nil)
		if !matches(step.output, string(said)) {
			t.Errorf("%s, line %d: %s (%v)\nthe guide says:\n%s\nit said:\n%s", page, step.line, step.command, err, step.output, said)
		}
	}
	return failed
}

// guideStep is a command and its expected output.
type guideStep struct {
	line            int
	command, output string
}

func guideSteps(text string) (steps []guideStep) {
	inside := false
	for i, line := range strings.Split(text, "\n") {
		switch cmd, is := strings.CutPrefix(line, "$ "); {
		case strings.HasPrefix(line, "```"):
			inside = line == "```console run"
		case inside && is:
			steps = append(steps, guideStep{line: i + 1, command: cmd})
		case inside && strings.HasSuffix(steps[len(steps)-1].command, `\`):
			steps[len(steps)-1].command += "\n" + line
		case inside:
			steps[len(steps)-1].output += line + "\n"
		}
	}
	return steps
}

// matches compares output with the page's pattern, ignoring the amount of white space within lines.
func matches(want, got string) bool {
	var b strings.Builder
	b.WriteString(`(?s)\A`)
	for line := range strings.Lines(want) {
		line = strings.TrimSpace(line)
		if line == "…" {
			b.WriteString(`(.*\n)?`)
			continue
		}
		parts := strings.Split(line, "…")
		for i, p := range parts {
			parts[i] = regexp.QuoteMeta(strings.Join(strings.Fields(p), " "))
		}
		b.WriteString(strings.Join(parts, `[^\n]*`) + `\n`)
	}
	b.WriteString(`\z`)
	var lines []string
	for line := range strings.Lines(got) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	plain := strings.Join(lines, "\n")
	if plain != "" {
		plain += "\n"
	}
	return regexp.MustCompile(b.String()).MatchString(plain)
}
