package job

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// noArrayIndex is what Slurm puts for %a outside an array.
const noArrayIndex = "4294967294"

// PatternValues are the replacements of a filename pattern, by letter (sbatch(1), "filename pattern").
type PatternValues map[byte]string

// NewPatternValues returns the values for a job's batch script. arrayID and arrayIndex are empty outside an array.
func NewPatternValues(id, arrayID, arrayIndex, name, user, host string) PatternValues {
	return PatternValues{
		'j': id, 'J': id, 'A': cmp.Or(arrayID, id), 'a': cmp.Or(arrayIndex, noArrayIndex), 'x': name, 'u': user,
		'N': host, 'n': "0", 't': "0", 's': "batch", '%': "%",
	}
}

// Expand returns the absolute path that a pattern names. A number after % pads with zeros, and a
// backslash anywhere turns replacement off.
func (v PatternValues) Expand(pattern, dir string) string {
	if strings.EqualFold(pattern, "none") {
		return os.DevNull
	}
	path := strings.ReplaceAll(pattern, `\`, "")
	if path == pattern { // It has no backslash.
		path = v.replace(pattern)
	}
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// replace substitutes each %[WIDTH]LETTER: for job 42, "out-%4j" becomes "out-0042". It keeps a sequence whose letter
// has no value.
func (v PatternValues) replace(pattern string) string {
	var b strings.Builder
	for {
		literal, rest, found := strings.Cut(pattern, "%")
		b.WriteString(literal)
		if !found {
			return b.String()
		}
		// For "%4j.out", rest is "4j.out" and tail is "j.out".
		tail := strings.TrimLeft(rest, "0123456789")
		if tail == "" || v[tail[0]] == "" {
			b.WriteByte('%')
			pattern = rest
			continue
		}
		value := v[tail[0]]
		isName := strings.ContainsAny(tail[:1], "xuN") // A job, user or host name is never padded, even if it is numeric.
		if n, err := strconv.ParseUint(value, 10, 64); err == nil && !isName {
			width, _ := strconv.Atoi(strings.TrimSuffix(rest, tail))
			value = fmt.Sprintf("%0*d", min(width, 10), n)
		}
		b.WriteString(value)
		pattern = tail[1:]
	}
}

// DefaultOutput returns the pattern of a batch job's output file, if it has no --output.
func DefaultOutput(isArray bool) string {
	if isArray {
		return "slurm-%A_%a.out"
	}
	return "slurm-%j.out"
}
