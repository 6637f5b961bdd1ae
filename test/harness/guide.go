package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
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
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	keepExports := fmt.Sprintf("touch %[1]q; . %[1]q; trap 'export -p >%[1]q' EXIT\n", filepath.Join(t.TempDir(), "exports"))
	return FollowGuideWith(t, page, string(guide), func(_, command string) (string, error) {
		cmd := exec.CommandContext(ctx, "bash", "-c", keepExports+strings.ReplaceAll(command, "127.0.0.1:8470", s.Addr))
		cmd.Dir = home
		cmd.Env = append(os.Environ(), "HOME="+home, "GPUPOOL_DATA="+s.Data, "GPUPOOL_TOKEN=", "GPUPOOL_SERVER=", "PATH="+home+":"+filepath.Dir(Binary(t))+":"+os.Getenv("PATH"))
		cmd.Env = append(cmd.Env, env...)
		said, err := cmd.CombinedOutput()
		return string(said), err
	})
}

// FollowGuideWith is FollowGuide for the text of a page whose prompts may name a user, as "ann$ " does.
func FollowGuideWith(t testing.TB, page, text string, run func(user, command string) (string, error)) (failed []string) {
	t.Helper()
	steps := guideSteps(text)
	if len(steps) < 4 {
		t.Fatalf("only %d commands are found in the guide: are its blocks still marked?", len(steps))
	}
	number := regexp.MustCompile(`(?m)^\d+\n`) // Without a terminal, run -d also prints the bare task ID.
	for _, step := range steps {
		said, err := run(step.user, step.command)
		if err != nil {
			failed = append(failed, step.command)
		}
		t.Logf("%s$ %s\n%s", step.user, step.command, said)
		said = number.ReplaceAllString(said, "")
		if !matches(step.output, said) {
			t.Errorf("%s, line %d: %s (%v)\nthe guide says:\n%s\nit said:\n%s", page, step.line, step.command, err, step.output, said)
		}
	}
	return failed
}

// guideStep is a command and its expected output.
type guideStep struct {
	line                  int
	user, command, output string
}

func guideSteps(text string) (steps []guideStep) {
	inside, prompt := false, regexp.MustCompile(`^([a-z]*)\$ (.*)`)
	for i, line := range strings.Split(text, "\n") {
		switch typed := prompt.FindStringSubmatch(line); {
		case strings.HasPrefix(line, "```"):
			inside = line == "```console run"
		case inside && typed != nil:
			steps = append(steps, guideStep{line: i + 1, user: typed[1], command: typed[2]})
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
