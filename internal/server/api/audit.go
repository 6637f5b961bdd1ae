package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/server/audit"
)

// requestIDHeader carries the request ID. A client or proxy may set it, and every response has it.
const requestIDHeader = "X-Request-Id"

var requestIDPattern = lazyregexp.New(`^[A-Za-z0-9._-]{1,64}$`)

// requestIDOf returns the client's request ID if it is valid, and otherwise a new one.
func requestIDOf(r *http.Request) string {
	if id := r.Header.Get(requestIDHeader); requestIDPattern().MatchString(id) {
		return id
	}
	return randomHex(8)
}

type recorderKey struct{}

// auditRecordOf returns the request's audit record, which recordRequests attaches to every request.
func auditRecordOf(ctx context.Context) *recorder {
	rec, _ := ctx.Value(recorderKey{}).(*recorder)
	return rec
}

func truncate(s string, limit int) string { return s[:min(len(s), limit)] }

// auditAPI exports the audit log.
type auditAPI struct{ *server }

func (s *auditAPI) routes() {
	register(s.group("audit"), op{
		id:         "get-audit",
		route:      "GET /v1/audit",
		streamType: "application/x-ndjson",
		summary:    "Export the audit log",
		description: "One JSON object per line, oldest first: every mutating request and every rejected one. " +
			"Only this server's entries are included.",
	}, s.getAudit)
}

func (s *auditAPI) getAudit(ctx context.Context, in *struct {
	Since  string `query:"since" format:"time-or-ago" maxLength:"64" example:"24h" doc:"Start of the period: an RFC 3339 time, or a duration ago"`
	Until  string `query:"until" format:"time-or-ago" maxLength:"64" doc:"End of the period, in the same forms"`
	Tenant string `query:"tenant" maxLength:"128" doc:"Only requests from this tenant"`
	By     string `query:"by" maxLength:"256" doc:"Only requests from this token or user ID"`
}) (*huma.StreamResponse, error) {
	since, sinceErr := s.parseTime("since", in.Since)
	until, untilErr := s.parseTime("until", in.Until)
	if err := cmp.Or(sinceErr, untilErr); err != nil {
		return nil, err
	}
	q := audit.Query{Since: since, Until: until, Tenant: in.Tenant, By: in.By}
	if s.Audit == nil {
		return nil, work.NotFoundf("the audit log is disabled: audit.keep is false in the configuration")
	}
	return exportLog(ctx, s.Audit, q), nil
}

func exportLog(ctx context.Context, l *audit.Log, q audit.Query) *huma.StreamResponse {
	return streamTo("application/x-ndjson", func(w stream) error { return l.Export(ctx, q, w) })
}

// parseTime parses an RFC 3339 time, or a duration before now.
func (s *server) parseTime(name, text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if d, err := work.ParseDuration(text); err == nil && d >= 0 {
		return s.now().Add(-d), nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return t, work.Invalidf(
			"invalid %s %q: expected a time in RFC 3339, such as 2026-12-03T08:00:00Z, or a duration ago, such as 24h", name, text)
	}
	return t, nil
}
