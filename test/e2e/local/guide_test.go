package local

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestGuide runs every command of docs/install.md that needs no hardware (the blocks
// marked "console run") in order in one folder, beside a server with fake H100s, and
// compares what they answer with what the guide says. An ellipsis there stands for
// anything; a line of nothing else stands for any lines.
func TestGuide(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.Programs(t, "curl")
	s := harness.Serve(t, "2xH100-80GB")

	home := t.TempDir()
	for name, script := range map[string]string{"sudo": `exec "$@"`, "tee": "exec cat"} { // tee: nothing outside is written
		if err := os.WriteFile(filepath.Join(home, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	followGuide(t, "docs/install.md", s, home)
}

// followGuide runs the commands of a page and compares their output. It returns those whose exit code is not 0.
func followGuide(t *testing.T, page string, s *harness.Server, home string) (failed []guideStep) {
	t.Helper()
	guide, err := os.ReadFile("../../../" + page)
	if err != nil {
		t.Fatal(err)
	}
	steps := guideSteps(string(guide))
	if len(steps) < 10 {
		t.Fatalf("only %d commands are found in the guide: are its blocks still marked?", len(steps))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	number := regexp.MustCompile(`(?m)^\d+\n`) // of a task, which run -d tells scripts alone
	for _, step := range steps {
		cmd := exec.CommandContext(ctx, "bash", "-c", strings.ReplaceAll(step.command, "127.0.0.1:8470", s.Addr))
		cmd.Dir = home
		cmd.Env = append(os.Environ(), "HOME="+home, "GPUPOOL_DATA="+s.Data, "GPUPOOL_TOKEN=", "GPUPOOL_SERVER=", "PATH="+home+":"+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"))
		said, err := cmd.CombinedOutput()
		if err != nil {
			failed = append(failed, step)
		}
		said = number.ReplaceAll(said, nil)
		if !matches(step.answer, string(said)) {
			t.Errorf("%s, line %d: %s (%v)\nthe guide says:\n%s\nit said:\n%s", page, step.line, step.command, err, step.answer, said)
		}
	}
	return failed
}

// guideStep is a command of the guide and what it should answer.
type guideStep struct {
	line            int
	command, answer string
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
			steps[len(steps)-1].answer += line + "\n"
		}
	}
	return steps
}

// matches compares an answer with what the guide says of it; spaces at the ends of lines
// and between columns do not count.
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
