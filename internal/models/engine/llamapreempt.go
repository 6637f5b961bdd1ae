package engine

import (
	"context"
	"slices"
	"strings"
)

// Preempts reports whether a ready llama.cpp pauses its newest request when their context is full, instead of failing all.
// It does so since build 13487, for text with one choice (can_preempt in tools/server/server-slot-sched.cpp). Many builds do
// not know their number, so a metric tells.
func (k Kind) Preempts(ctx context.Context, c *Client, started Command) bool {
	if !k.SharedContext {
		return false
	}
	// The metric is there even if the option is off. The command may be a script, so it is only searched.
	text := strings.ToLower(strings.ReplaceAll(strings.Join(slices.Concat(started.Args, started.Env), " "), "_", "-"))
	if containsAny(text, "no-kv-unified-preempt", "-preempt=0", "-preempt=false", "-preempt=off", "-preempt=disabled") {
		return false
	}
	if _, err := c.scrape(ctx, "llamacpp:kv_preemptions_total"); err != nil {
		return false
	}
	adapters, err := c.Get(ctx, "/lora-adapters") // It cannot recompute a request to an activated LoRA.
	return err == nil && !strings.Contains(string(adapters), `"alora_invocation_tokens"`)
}
