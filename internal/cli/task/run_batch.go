package task

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/core/work"
)

// registerBatch adds the flags of run for unattended tasks.
func (s *specFlags) registerBatch(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.spec.Begin, "begin", "", "start no earlier than this: 22:00, \"Sat 9:00\", 2h from now, or RFC 3339")
	f.StringSliceVar(&s.afterFailure, "after-failure", nil, "start after these tasks end without success")
	f.StringSliceVar(&s.afterEach, "after-each", nil, "start each index after the same index of these arrays succeeds")
	f.IntVar(&s.spec.TimeoutRequeues, "timeout-requeues", 0, "at the time limit, requeue it with a new limit, up to this many times")
	f.BoolVar(&s.spec.LimitPerAttempt, "limit-per-attempt", false, "start the time limit again after a preemption, requeue or retry")
	f.StringVar(&s.spec.OutputFile, "output-file", "",
		"write its output to this file; %j is the task ID, %A the array, %a the index, %x the name, %t the member")
	f.StringVar(&s.spec.ErrorFile, "error-file", "", "write its standard error to this file instead")
	f.BoolVar(&s.spec.AppendOutput, "append-output", false, "append to these files instead of truncating them")
	f.StringVar(&s.onEnd, "on-end", "", "shell command to run when it ends in any state; see $GPUPOOL_ENDED_STATE")
	f.StringVar(&s.spec.Webhook, "webhook", "", "URL that gets a POST with the outcome when it ends in any state")
}

// readBatch completes a spec from the flags of registerBatch.
func (s *specFlags) readBatch(spec *apitype.TaskSpec) (err error) {
	if s.onEnd != "" {
		spec.OnEnd = []string{"sh", "-c", s.onEnd}
	}
	for _, pattern := range []*string{&spec.OutputFile, &spec.ErrorFile} {
		if _, err := (work.OutputNames{}).Expand(*pattern); err != nil {
			return cmdenv.Usage(s.withFilePosition(err))
		}
		if *pattern, err = cmdenv.ExpandHome(*pattern); err != nil {
			return err
		}
	}
	spec.Begin, err = beginTime(spec.Begin, time.Now())
	return err
}

// beginTime converts the value of --begin to RFC 3339. A time in the past means at once.
func beginTime(text string, now time.Time) (string, error) {
	if text == "" {
		return "", nil
	}
	if strings.EqualFold(text, "now") {
		// Use a time long past, because the current time may still be in the future by the server's clock.
		return time.Unix(0, 0).UTC().Format(time.RFC3339), nil
	}
	at, err := cmdenv.ParseFutureTime(strings.TrimPrefix(text, "now+"), now)
	if err != nil {
		return "", cmdenv.Usagef("--begin %w", err)
	}
	return at.UTC().Format(time.RFC3339Nano), nil
}

// maxScriptWords bounds how many words of a command are examined.
const maxScriptWords = 64

// scriptDigests returns the checksums of the scripts that a command names, including those inside the argument of sh
// -c. They are used to warn if a script is edited before the task starts. dir is the task's working directory.
func scriptDigests(command []string, dir string) (scripts []apitype.Script) {
	var words []string
	for i, arg := range command {
		if i > 0 || strings.Contains(arg, "/") { // a bare program name is looked up in PATH, so skip it
			words = append(words, arg)
		}
		if i > 0 && strings.HasPrefix(command[i-1], "-") && strings.HasSuffix(command[i-1], "c") { // as in sh -c or bash -lc
			words = append(words, strings.FieldsFunc(arg, func(r rune) bool { return strings.ContainsRune(" \t\n;&|()'\"", r) })...)
		}
	}
	for _, word := range words[:min(len(words), maxScriptWords)] {
		known := func(s apitype.Script) bool { return s.Path == word }
		if len(scripts) == work.MaxScripts || slices.ContainsFunc(scripts, known) {
			continue
		}
		path := word
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if sum, ok := digestScript(path); ok {
			scripts = append(scripts, apitype.Script{Path: word, SHA256: sum})
		}
	}
	return scripts
}

// digestScript returns the SHA-256 of a file if it is a script, by its extension or its first line.
func digestScript(path string) (sum string, isScript bool) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() == 0 || info.Size() > work.MaxScriptBytes {
		return "", false
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return "", false
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, work.MaxScriptBytes))
	extensions := []string{".py", ".sh", ".bash", ".zsh", ".sbatch", ".slurm", ".r", ".jl", ".pl", ".rb", ".js", ".lua", ".m"}
	isScript = bytes.HasPrefix(content, []byte("#!")) || slices.Contains(extensions, strings.ToLower(filepath.Ext(path)))
	if err != nil || !isScript {
		return "", false
	}
	digest := sha256.Sum256(content)
	return hex.EncodeToString(digest[:]), true
}

// timeLimitValue is the flag value of a time limit. It also accepts Slurm's formats.
type timeLimitValue struct {
	pflag.Value
	changes bool // it changes a limit: a leading + adds to it, and an empty value lifts it
}

func wrapTimeLimitFlag(c *cobra.Command, changes bool) {
	f := c.Flags().Lookup("max-runtime")
	f.Value = timeLimitValue{f.Value, changes}
}

// Set implements pflag.Value.
func (v timeLimitValue) Set(text string) error {
	d, err := work.ParseTimeLimit(text)
	switch {
	case text == "" && !v.changes: // The pool's default applies.
		return v.Value.Set("")
	case text == "" || cmdenv.IsUnlimited(text):
		return v.Value.Set("none")
	case err != nil || d == 0:
		return errors.New("expected " + work.TimeLimitForms)
	case v.changes && strings.HasPrefix(strings.TrimSpace(text), "+"):
		return v.Value.Set("+" + work.FormatDuration(d))
	}
	return v.Value.Set(work.FormatDuration(d))
}
