package work

import (
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
)

// Limits of the batch options of a task.
const (
	MaxTimeoutRequeues = 1000
	MaxScripts         = 8
	MaxScriptBytes     = 1 << 20 // a larger file is not treated as a script
	maxPatternWidth    = 10
)

// Script is a file that a task's command names, with its content's digest at submission.
type Script struct {
	Path   string `json:"path"`
	SHA256 string `json:"sha256"`
}

// Dependencies lists every task that the spec names as a dependency, of any kind.
func (s *Spec) Dependencies() []TaskID {
	return slices.Concat(s.After, s.AfterAny, s.AfterFailure, s.AfterEach)
}

// validateBatch checks the sbatch-like options: start time, requeues, scripts, the on_end command and output files.
func (s *Spec) validateBatch() error {
	switch {
	case s.Begin < 0:
		return Invalidf("the start time is before 1970: give a time in the future")
	case s.Deadline != 0 && s.Deadline <= s.Begin:
		return Invalidf("the deadline %s is not after the start time %s: move one of them", s.Deadline.Text(), s.Begin.Text())
	case s.MinRuntime < 0 || s.MinRuntime > maxDuration || s.MinRuntime > 0 && s.IsExternalLease():
		return Invalidf("the minimum time limit is out of range: expected at most ten years, and none for a lease")
	case s.MaxRuntime > 0 && s.MinRuntime > s.MaxRuntime:
		return Invalidf("the minimum time limit of %s is above the time limit of %s: lower the one, or raise the other",
			FormatDuration(s.MinRuntime), FormatDuration(s.MaxRuntime))
	case s.TimeoutRequeues < 0 || s.TimeoutRequeues > MaxTimeoutRequeues:
		return Invalidf("%d requeues at the time limit are out of range: expected 0 to %d",
			s.TimeoutRequeues, MaxTimeoutRequeues)
	case s.TimeoutRequeues > 0 && s.ReadsClientInput():
		return Invalidf("a task that reads a terminal or a pipe cannot be requeued at its time limit: submit it with -d, or with </dev/null")
	case len(s.Scripts) > MaxScripts:
		return Invalidf("%d scripts are named: expected at most %d", len(s.Scripts), MaxScripts)
	}
	for _, x := range s.Scripts {
		if sum, err := hex.DecodeString(x.SHA256); err != nil || len(sum) != 32 {
			return Invalidf("the digest of script %q is not valid: expected SHA-256 as 64 hexadecimal digits", x.Path)
		}
	}
	if len(s.OnEnd) > 0 {
		if err := ValidateCommand(s.OnEnd, nil); err != nil {
			return Invalidf("on_end: %s", err)
		}
	}
	return s.validateOutputFiles()
}

func (s *Spec) validateOutputFiles() error {
	switch {
	case !s.Redirected() && s.AppendOutput:
		return Invalidf("there is no file to append to: give --output-file or --error-file")
	case !s.Redirected():
		return nil
	case s.Terminal != Terminal{}:
		return Invalidf("a task on a terminal cannot write its output to a file: omit -t, or the file")
	case s.Image != "":
		return ErrOutputFileInContainer()
	}
	for _, pattern := range []string{s.OutputFile, s.ErrorFile} {
		if _, err := (OutputNames{}).Expand(pattern); err != nil {
			return err
		}
	}
	return nil
}

// ErrOutputFileInContainer is the error for a container task that asks for an output file.
func ErrOutputFileInContainer() error {
	return Invalidf("a task in a container cannot have output files: redirect into a volume, or use gpupool logs")
}

// OutputNames are the values of the placeholders in the name of an output file.
type OutputNames struct {
	Task, Array      TaskID // Array is the task's own ID outside an array
	Index, Member    int
	Name, User, Host string
}

// Expand replaces the placeholders of sbatch's file name patterns. A number after the % pads a
// numeric value with zeros. A slash in a value becomes an underscore, so that a task's name cannot
// choose the directory.
func (n OutputNames) Expand(pattern string) (string, error) {
	if strings.ContainsRune(pattern, 0) {
		return "", Invalidf("the file name %q holds a zero byte", pattern)
	}
	numbers := map[string]int64{"j": int64(n.Task), "A": int64(n.Array), "a": int64(n.Index), "t": int64(n.Member)}
	texts := map[string]string{"x": n.Name, "u": n.User, "N": n.Host, "%": "%"}
	var out strings.Builder
	for rest := pattern; ; {
		literal, after, found := strings.Cut(rest, "%")
		out.WriteString(literal)
		if !found {
			return out.String(), nil
		}
		// In "%4j.out", the width is 4 and the letter is j. The letter is empty if the pattern ends first.
		rest = strings.TrimLeft(after, "0123456789")
		width, _ := strconv.Atoi(after[:len(after)-len(rest)])
		letter := rest[:min(1, len(rest))]
		value, known := texts[letter]
		if number, numeric := numbers[letter]; numeric {
			value = strconv.FormatInt(number, 10)
			out.WriteString(strings.Repeat("0", max(min(width, maxPatternWidth)-len(value), 0)))
		} else if !known {
			return "", Invalidf("the file name %q has an unknown placeholder: "+
				"use %%j (task), %%A (array), %%a (index), %%t (member), %%x (name), %%u (user), %%N (host) or %%%%", pattern)
		}
		out.WriteString(strings.ReplaceAll(value, "/", "_"))
		rest = rest[1:]
	}
}

// HighPriorityRule says which tenants may use high priority in a pool. The zero value allows all.
type HighPriorityRule struct {
	Restricted bool     `json:"restricted,omitempty"`
	Tenants    []string `json:"tenants,omitempty"` // exempt from the restriction
}

// Allows reports whether a tenant may give its tasks high priority.
func (r HighPriorityRule) Allows(tenant string) bool {
	return !r.Restricted || slices.Contains(r.Tenants, tenant)
}
