package report

import (
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
)

// remoteLines says how many tokens went to remote models, and why. It returns nil if none did.
func remoteLines(wentOut map[string]apitype.RemoteUsage) (lines []string) {
	var total apitype.RemoteUsage
	for _, r := range apitype.ExplainWentOut(wentOut) {
		total = total.Plus(r.RemoteUsage)
		lines = append(lines, fmt.Sprintf("  %d tokens %s", r.Prompt+r.Answer, r.Why))
	}
	if lines == nil {
		return nil
	}
	headline := fmt.Sprintf("%d tokens went out to remote models (%d prompt, %d output; requests: %d). Their bill is not in these savings.",
		total.Prompt+total.Answer, total.Prompt, total.Answer, total.Requests)
	return append([]string{headline}, lines...)
}
