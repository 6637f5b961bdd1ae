package engine

import (
	"cmp"
	"slices"
	"strconv"
)

// FixedContext is the context length that a command's options give each request, or 0 if they give none.
func (k Kind) FixedContext(o Options) int {
	limit := cmp.Or(o.SlotTokens, o.KVTokens)
	switch {
	case o.SplitContext:
		return min(o.KVTokens/max(o.MaxConcurrency, 1), limit)
	case k.SharedContext:
		return min(o.KVTokens, limit)
	}
	return max(o.ContextTokens, 0)
}

// ContextFlags returns the flags with which a command gives each request a context length.
func (k Kind) ContextFlags(command, env []string, tokens int) []string {
	flags := []string{k.ContextOption, strconv.Itoa(tokens)}
	if k.Options(slices.Concat(command, flags), env).SplitContext { // llama.cpp would divide it among its slots.
		flags = append(flags, "--kv-unified")
	}
	return flags
}
