package tokentotals

import "github.com/gpupool/gpupool/client/apitype"

// usageOf returns what a request adds to every total. That is nothing for a refusal.
func usageOf(r apitype.ModelRequest) apitype.KeyUsage {
	u := apitype.ModelUsage{Tenant: r.Tenant, Requests: 1, Prompt: int64(r.Prompt), Cached: int64(r.Cached), Answer: int64(r.Answer)}
	if r.Status != "ok" && r.Status != "left" && !r.Mistake {
		// The log does not mark refusals. But an error of a model is either a mistake or has a verdict.
		if r.Verdict == "" && r.Prompt+r.Answer == 0 {
			return apitype.KeyUsage{}
		}
		u.Failed = 1
	}
	if r.Verdict != "" {
		u.Judged = 1
	}
	if r.Verdict == "good" {
		u.Good = 1
	}
	return apitype.KeyUsage{ModelUsage: u, Key: r.Key, KeyName: r.KeyName, Model: r.Model}
}
