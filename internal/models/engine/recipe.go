package engine

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// A "guess" is an option whose value gpupool chose, and without which the engine can start, such as a tool parser. It is
// handled in two phases, which use Command.Optional differently:
//
//  1. When a model is added, Compose collects each guess there as a name followed by its value, and stores that list in
//     guessesVariable. The variable is saved with the command, so gpupool can later tell its guesses from the user's
//     options (provenance.go).
//  2. At each start, dropRejectedGuessedOptions reads the variable. It removes the guesses that the engine has
//     rejected, and lists only the names of the others in Command.Optional, as for any option that may be rejected.

// Recipe holds the inputs for generating an engine command, for a model that was added without one.
type Recipe struct {
	Program, Path, Name string
	Files               modelfile.Info
	ChatTemplate        string // "" if it ships none
	GPUs                int
	ContextTokens       int      // 0 keeps the model's own
	ContextMayNotFit    bool     // let the engine choose the context length, if it can
	Flags               []string // the user's flags, which override the generated ones
}

// ServeCommand returns a command that serves a model, with tool calls and reasoning parsed where it has them.
func (k Kind) ServeCommand(r Recipe) []string { return k.Compose(r).Args }

// Compose is like ServeCommand, but also returns the command's environment, which records the options that gpupool
// guessed.
func (k Kind) Compose(r Recipe) Command {
	c := Command{Args: []string{r.Program}, userFlags: parseFlags(append([]string{r.Program}, r.Flags...), k.isProgram)}
	k.compose(&c, r)
	c.Args = append(c.Args, r.Flags...)
	if len(c.Optional) > 0 {
		c.Env = []string{guessesVariable + "=" + strings.Join(c.Optional, " ")}
	}
	return c
}

const (
	toolParser      = "--tool-call-parser"
	reasoningParser = "--reasoning-parser"
	autoToolChoice  = "--enable-auto-tool-choice"
)

// addGuess adds a guess, and lists it in c.Optional as in ["--tool-call-parser", "hermes"]. The value "" adds nothing.
func (c *Command) addGuess(option, value string) {
	if value != "" && c.addOptional(option, value) {
		c.Optional = append(c.Optional, value)
	}
}

// dropRejectedGuessedOptions removes the guesses that an earlier start rejected, and marks the others as optional.
func (c *Command) dropRejectedGuessedOptions() {
	// Look at each pair of an option and its value. Going backwards keeps the indexes valid after a deletion.
	for i := len(c.Args) - 2; i > 0; i-- {
		switch option := c.Args[i]; {
		case !isOption(option) || i+1 == len(c.Args) || !isGuess(c.Env, option, c.Args[i+1]):
			// This pair is not one of gpupool's guesses.
		case slices.Contains(c.setup.RejectedOptions, option):
			c.Args = slices.Delete(c.Args, i, i+2)
		default:
			c.Optional = append(c.Optional, option)
		}
	}
	if slices.Contains(c.setup.RejectedOptions, toolParser) { // vLLM refuses autoToolChoice without a tool parser.
		c.Args = slices.DeleteFunc(c.Args, func(arg string) bool { return arg == autoToolChoice })
	}
}

// addCommon adds the options that vLLM and SGLang share. contextOption is the engine's flag for the context length.
//
// A "|" in an option's name marks its shortest accepted abbreviation; see flag.matches.
func (c *Command) addCommon(r Recipe, contextOption string) {
	c.add(servedNameFlag, r.Name)
	c.add("--port", "$PORT")
	if r.GPUs > 1 && !c.userFlags.has("-tp", "--tp|-size") {
		c.add("--tensor-p|arallel-size", strconv.Itoa(r.GPUs))
	}
	if r.ContextTokens != 0 {
		c.addGuess(contextOption, strconv.Itoa(r.ContextTokens))
	}
}
