package commands

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const directivePrefix = "#SBATCH"

// maxScript keeps a submission below the API's limit of 1 MiB. The script grows on the way, because it is
// base64-encoded twice: into environment variables, and again with the environment in JSON.
const maxScript = 400 << 10

// checkScript rejects the batch scripts that Slurm's sbatch rejects.
func checkScript(script []byte) error {
	var problem string
	switch encodingProblem := program.DiagnoseEncoding(script); {
	case len(bytes.TrimSpace(script)) == 0:
		problem = "Batch script is empty!"
	case len(script) > maxScript:
		problem = fmt.Sprintf("Batch script is larger than %d KiB: move its data into a file", maxScript>>10)
	case encodingProblem != "":
		problem = "Batch script " + encodingProblem
	case !bytes.HasPrefix(script, []byte("#!")):
		problem = "This does not look like a batch script. " +
			"The first line must start with #! followed by the path to an interpreter, such as #!/bin/sh"
	case bytes.Contains(script, []byte{0}):
		problem = "Batch script contains NUL characters: expected a text file"
	case bytes.Contains(script, []byte("\r\n")):
		problem = `Batch script contains DOS line breaks (\r\n) instead of expected UNIX line breaks (\n): convert it with dos2unix`
	case bytes.Contains(script, []byte("\r"+directivePrefix)):
		problem = `Batch script contains CR line breaks (\r) instead of expected UNIX line breaks (\n): convert it with mac2unix`
	default:
		return nil
	}
	return errors.New(problem)
}

// directives returns the options of a script's #SBATCH lines. As in Slurm, only unindented lines before the first
// command count. ignoredLine is the line number of the first #SBATCH line that does not count, or 0.
func directives(script []byte, table optionTable) (opts job.Options, ignoredLine int, err error) {
	inHeader, number := true, 0
	for line := range strings.Lines(string(script)) {
		number++
		text := strings.TrimSpace(line)
		inHeader = inHeader && (text == "" || text[0] == '#')
		if !inHeader && strings.Contains(line, "<<") {
			break // What follows may be a here-document with another job's script.
		}
		rest, isDirective := strings.CutPrefix(text, directivePrefix)
		switch {
		case isDirective && inHeader && line[0] == '#': // The line is not indented.
			parsed, err := parseDirective(rest, table)
			if err != nil {
				return nil, 0, console.BadOption("line %d of the script: %s", number, err)
			}
			opts = append(opts, parsed...)
		case isDirective && ignoredLine == 0:
			ignoredLine = number
		}
	}
	return opts, ignoredLine, nil
}

func parseDirective(text string, table optionTable) (job.Options, error) {
	words, err := splitDirective(text)
	if err != nil {
		return nil, err
	}
	opts, operands, err := table.parse(words, false /* interspersed */)
	switch {
	case len(operands) == 0:
		return opts, err
	case operands[0] == "hetjob" || operands[0] == "packjob":
		return nil, errors.New("heterogeneous jobs are not supported: submit each component as a job")
	}
	return nil, console.BadOption("Invalid directive found in batch script: %s", operands[0])
}

// splitDirective splits at blanks, except inside single or double quotes. A backslash escapes the next character,
// even inside quotes. An unquoted # starts a comment.
func splitDirective(text string) ([]string, error) {
	var words []string
	var word []byte
	var quote byte // the quote that is open, or 0
	inWord := false
	for i := 0; i < len(text) && (quote != 0 || text[i] != '#'); i++ {
		switch b := text[i]; {
		case b == '\\' && i+1 < len(text):
			i++
			word = append(word, text[i])
			inWord = true
		case quote != 0 && b == quote:
			quote = 0
		case quote == 0 && (b == '"' || b == '\''):
			quote, inWord = b, true
		case quote == 0 && (b == ' ' || b == '\t'):
			if inWord {
				words = append(words, string(word))
			}
			word, inWord = nil, false
		default:
			word = append(word, b)
			inWord = true
		}
	}
	if quote != 0 {
		return nil, fmt.Errorf("unmatched %c", quote)
	}
	if inWord {
		words = append(words, string(word))
	}
	return words, nil
}

// DirectiveWarning returns a warning if command runs a script with #SBATCH lines, which only sbatch
// reads, and otherwise "". A relative path starts at dir, or at the current directory if that is empty.
func DirectiveWarning(command []string, dir string) string {
	// The script is the program, or the first operand of an interpreter.
	candidates := slices.Clone(command[:min(1, len(command))])
	if len(command) > 1 && isInterpreter(command[0]) {
		if i := slices.IndexFunc(command[1:], func(arg string) bool { return !strings.HasPrefix(arg, "-") }); i >= 0 {
			candidates = append(candidates, command[1+i])
		}
	}
	for _, name := range candidates {
		path := name
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if hasDirectives(path) {
			return fmt.Sprintf("the #SBATCH lines of %s have no effect with gpupool run: give flags such as --gpus, or use gpupool slurm sbatch %s", name, name)
		}
	}
	return ""
}

func isInterpreter(path string) bool {
	name := strings.TrimRight(filepath.Base(path), "0123456789.")
	return slices.Contains([]string{"sh", "bash", "dash", "zsh", "ksh", "csh", "tcsh", "fish", "python", "perl", "Rscript", "julia"}, name)
}

func hasDirectives(path string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false // Reading a pipe would block, or take the task's input.
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 32<<10))
	return !bytes.Contains(head, []byte{0}) && bytes.Contains(append([]byte("\n"), head...), []byte("\n"+directivePrefix))
}
