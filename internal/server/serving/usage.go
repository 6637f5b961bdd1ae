package serving

import "github.com/gpupool/gpupool/internal/server/tokentotals"

// Usage returns the requests and tokens of all time. Succeed replaces it, so no part of s may hold it.
func (s *Serving) Usage() *tokentotals.AllTime { return s.History.Totals.AllTime }

// ForgetTenant keeps a removed tenant's counts from a new tenant of the same name.
func (s *Serving) ForgetTenant(name string) {
	s.choices.forgetTenant(name)
	s.History.Totals.ForgetTenant(name)
}
