package endpoint

import "github.com/gpupool/gpupool/internal/models/resolve"

// secretsOf returns the present values of a model's secrets.
func (e *Endpoint) secretsOf(m *resolve.Model) ([]string, error) {
	if len(m.Secrets) == 0 {
		return nil, nil
	}
	return e.ReadSecrets(m.Secrets)
}

// WhyUnready returns a model's UnreadyReason, unless a missing secret holds up its preparation.
func (e *Endpoint) WhyUnready(m *resolve.Model) string {
	if _, err := e.secretsOf(m); err != nil && m.Unprepared {
		return err.Error()
	}
	return m.UnreadyReason
}
