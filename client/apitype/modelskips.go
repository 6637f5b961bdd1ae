package apitype

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// TargetCount counts the requests that a selector has given to one of its targets, and those that went past it.
type TargetCount struct {
	Model    string           `json:"model" doc:"As the selector names it"`
	Requests int64            `json:"requests" doc:"Requests that ended with this target"`
	Skips    map[string]int64 `json:"skips,omitempty" doc:"Requests that another target got instead, by reason"`

	WhySkipped string `json:"why_skipped,omitempty" doc:"The same in words" example:"2 when it had failed recently"`
	Remote     bool   `json:"remote,omitempty" doc:"It is a remote model, so its prompts leave this server"`
}

// ModelSkip says why one of a selector's targets did not answer a request.
type ModelSkip struct {
	Model  string `json:"model" doc:"As the selector names it"`
	Reason string `json:"reason" doc:"A code; docs/selectors.md lists them" example:"slow"`
	State  string `json:"state,omitempty" enum:"busy,asleep,cold" doc:"For the reasons slow and queued: what the target was then"`
}

// ModelSkips lists the skips of one request.
type ModelSkips []ModelSkip

// String returns text such as "new: failing, big: slow".
func (all ModelSkips) String() string {
	parts := make([]string, len(all))
	for i, s := range all {
		parts[i] = s.Model + ": " + s.Reason
	}
	return strings.Join(parts, ", ")
}

// skipPredicate says what a target did, for a reason's code. An unknown code is from a later release.
func skipPredicate(reason string) string {
	return cmp.Or(map[string]string{
		"slow":         "would have taken too long",
		"queued":       "had not begun in time",
		"conversation": "had not answered the conversation's last turn",
		"failing":      "had failed recently",
		"refused":      "was overloaded, got no GPU or could not start",
		"lost":         "lost its engine",
		"failed":       "answered with an error",
		"rejected":     "rejected the request",
	}[reason], "was skipped as "+reason)
}

// ExplainSkips returns text such as "2 when it had failed recently, 1 when it would have taken too long".
func (c TargetCount) ExplainSkips() string {
	var parts []string
	for _, reason := range slices.Sorted(maps.Keys(c.Skips)) {
		parts = append(parts, fmt.Sprintf("%d when it %s", c.Skips[reason], skipPredicate(reason)))
	}
	return strings.Join(parts, ", ")
}

// ExplainTarget returns text such as "big was asleep and would have taken too long, so small answered". It is empty if a
// request named no selector, or simply went to the first target.
func (r ModelRequest) ExplainTarget() string {
	var causes []string
	for _, skip := range r.Skipped {
		subject := skip.Model + " "
		if skip.State != "" {
			subject += "was " + skip.State + " and "
		}
		causes = append(causes, subject+skipPredicate(skip.Reason))
	}
	if r.Split {
		causes = append(causes, "the split gives "+r.Model+" a share of the conversations")
	}
	switch text := strings.Join(causes, "; "); {
	case text == "":
		return ""
	case r.Status == "ok" || r.Status == "left" && r.Answer > 0:
		return text + ", so " + r.Model + " answered"
	default:
		return text + "; the request ended with " + r.Model
	}
}
