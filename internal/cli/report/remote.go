package report

import (
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
)

// remoteLines says how many tokens went to remote models, and why. It returns nil if none did.
func remoteLines(wentOut map[string]apitype.RemoteUsage) (lines []string) {
	var total apitype.RemoteUsage
	for _, reason := range []struct{ code, text string }{
		{apitype.OutRequested, "as their clients or selectors asked"},
		{apitype.OutCold, "while a better model was not awake"},
		{apitype.OutFull, "while a better model was full"},
		{apitype.OutFailing, "while a better model was failing"},
	} {
		if u := wentOut[reason.code]; u.Requests > 0 {
			total = total.Plus(u)
			lines = append(lines, fmt.Sprintf("  %d tokens %s", u.Prompt+u.Answer, reason.text))
		}
	}
	if lines == nil {
		return nil
	}
	headline := fmt.Sprintf("%d tokens went out to remote models (%d prompt, %d output; requests: %d). Their bill is not in these savings.",
		total.Prompt+total.Answer, total.Prompt, total.Answer, total.Requests)
	return append([]string{headline}, lines...)
}
