package engine

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// raisedContextVariable holds the context that gpupool has put into a command for --context-length. It tells that option
// from one that the user wrote, which gpupool never changes.
const raisedContextVariable = "GPUPOOL_RAISED_CONTEXT"

// FixedContext is the context length that a command's options give each request, or 0 if they give none.
func (k Kind) FixedContext(o Options) int {
	switch {
	case o.SplitContext:
		return o.KVTokens / max(o.MaxConcurrency, 1)
	case k.SharedContext:
		return o.KVTokens
	}
	return max(o.ContextTokens, 0)
}

// RaisedContext reports whether a command's context length is still the one that gpupool raised it to.
func (k Kind) RaisedContext(env []string, o Options) bool {
	return program.Getenv(env, raisedContextVariable) == strconv.Itoa(cmp.Or(k.FixedContext(o), -1))
}

// WithRaisedContext returns an environment that records a raised context, or for 0 one that records none.
func WithRaisedContext(env []string, tokens int) []string {
	env = slices.DeleteFunc(slices.Clone(env), func(entry string) bool { return strings.HasPrefix(entry, raisedContextVariable+"=") })
	if tokens > 0 {
		env = append(env, raisedContextVariable+"="+strconv.Itoa(tokens))
	}
	return env
}

// WithoutContextNotes returns an environment without the variables in which gpupool records what it chose.
func WithoutContextNotes(env []string) []string {
	return slices.DeleteFunc(WithRaisedContext(env, 0), func(entry string) bool { return strings.HasPrefix(entry, guessesVariable+"=") })
}

// ContextFlags returns the flags with which a command gives each request a context length.
func (k Kind) ContextFlags(command, env []string, tokens int) []string {
	flags := []string{k.ContextOption, strconv.Itoa(tokens)}
	if k.Options(slices.Concat(command, flags), env).SplitContext { // llama.cpp would divide it among its slots.
		flags = append(flags, "--kv-unified")
	}
	return flags
}
