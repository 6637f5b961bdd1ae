package api

import (
	"context"
	"encoding/hex"
	"errors"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
)

const (
	defaultExpiry         = 90 * 24 * time.Hour
	defaultOverlap        = 24 * time.Hour
	maxExpiry             = 10 * 365 * 24 * time.Hour
	idBytes               = 5
	never                 = "never"
	expiredTokenRetention = 30 * 24 * time.Hour // so that its owner gets "expired" instead of "unknown"
)

// tokenAPI manages tokens.
type tokenAPI struct{ *authenticator }

func (s *tokenAPI) routes() {
	g := s.group("tokens")
	register(g, op{id: "list-tokens", route: "GET /v1/tokens", summary: "List tokens by age"}, s.listTokens)
	register(g, op{
		id:          "make-token",
		route:       "POST /v1/tokens",
		status:      201,
		summary:     "Create a token, which is returned only once",
		description: "Other than admins, only signed-in users may, and only inference keys of their own tenant.",
	}, s.makeToken)
	register(g, op{
		id:          "rotate-token",
		route:       "POST /v1/tokens/{id}/rotate",
		summary:     "Rotate a token; the old value stays valid for an overlap period",
		description: "The ID admin means the admin token in the server's data directory.",
	}, s.rotateToken)
	register(g, op{id: "update-token", route: "POST /v1/tokens/{id}/update", summary: "Change a token's expiry, or an inference key's models and limits"}, s.updateToken)
	register(g, op{
		id:          "revoke-token",
		route:       "DELETE /v1/tokens/{id}",
		summary:     "Revoke a token",
		description: "Its tasks go on, but can only report on themselves until release-task adopts them. list-tasks finds them by token.",
	}, s.revokeToken)

	g = s.group("tenants")
	register(g, op{
		id:          "create-token",
		route:       "POST /v1/tenants/{name}/tokens",
		status:      201,
		summary:     "Create a tenant token that never expires",
		description: "Prefer make-token, whose tokens have a name and an expiry.",
	}, s.createTenantToken)
	register(g, op{id: "revoke-tokens", route: "DELETE /v1/tenants/{name}/tokens", summary: "Revoke all tokens of a tenant"}, s.revokeTenantTokens)
}

// TokenPath names a token.
type TokenPath struct {
	ID string `path:"id" maxLength:"64" doc:"ID of the token"`
}

func (s *tokenAPI) tokenInfo(t work.Token) apitype.TokenInfo {
	out := apitype.TokenInfo{
		ID:       t.ID,
		Name:     t.Name,
		Role:     string(t.Role),
		Tenant:   t.Tenant,
		ReadOnly: t.ReadOnly,
		Created:  t.Created.Std(),
		Rotated:  query.OptionalTime(t.Rotated),
		Creator:  creatorOf(t),
		OldUntil: query.OptionalTime(t.PreviousExpires),
		Expires:  query.OptionalTime(t.Expires),
		Expired:  t.Expired(work.TimeOf(s.now())),
	}
	if t.HasLimits() {
		out.Limits = &apitype.TokenLimits{
			Models: t.Models, RequestsPerMinute: t.RequestsPerMinute, TokensPerMinute: t.TokensPerMinute,
			TokensPerDay: t.TokensPerDay, TokensPerMonth: t.TokensPerMonth,
		}
	}
	if t.Allowance != (work.Allowance{}) {
		spent := s.Models.Limits.Spent(t.ID, t.Spent, s.now())
		out.SpentToday, out.SpentThisMonth = spent.Day, spent.Month
	}
	if used, knownSince := s.KeyUse.Last(t.ID); !used.IsZero() {
		out.LastUsed = &used
	} else if out.Created.Before(knownSince) {
		out.UnusedSince = new(knownSince.UTC())
	}
	return out
}

func (s *tokenAPI) listTokens(ctx context.Context, in *NamesQuery) (*response[apitype.Page[apitype.TokenInfo]], error) {
	s.KeyUse.Refresh()
	var items []apitype.TokenInfo
	after := in.After // the last ID of the previous page; cleared once the loop has passed it
	for t := range s.Loop.Auth().Tokens.All() {
		// One item beyond the limit tells pageOf that there is another page.
		if after == "" && len(items) <= in.Limit && callerFrom(ctx).manages(t) {
			items = append(items, s.tokenInfo(t))
		}
		if t.ID == after {
			after = ""
		}
	}
	if after != "" {
		return nil, work.Conflictf("the cursor's token %q no longer exists: list the tokens again from the start", after)
	}
	page := pageOf(items, in.Limit, func(t apitype.TokenInfo) string { return t.ID })
	return pageLacking(page, s.otherServersNote("last uses", tokentotals.Period{Since: s.now().Add(-defaultExpiry)})), nil
}

func (s *tokenAPI) makeToken(ctx context.Context, in *struct {
	RetryHeader
	Body apitype.TokenSpec
}) (*response[apitype.NewToken], error) {
	issued, err := once(ctx, s.server, in.RetryHeader, in, func(ctx context.Context) (apitype.NewToken, error) { return s.issueToken(ctx, in.Body) })
	return created(issued, "/v1/tokens/", issued.ID), err
}

func (s *tokenAPI) issueToken(ctx context.Context, spec apitype.TokenSpec) (issued apitype.NewToken, err error) {
	if spec.Name != "" && strings.TrimSpace(spec.Name) == "" {
		return issued, work.Invalidf("expected a name that says what the token is for, got only spaces").In("name")
	}
	now := s.now()
	expires, err := parseExpiry("expires_in", spec.ExpiresIn, defaultExpiry, now)
	if err != nil {
		return issued, err
	}
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	t := work.Token{
		ID:       randomHex(idBytes),
		Name:     spec.Name,
		Role:     work.Role(spec.Role),
		Tenant:   spec.Tenant,
		ReadOnly: spec.ReadOnly,
		Created:  work.TimeOf(now),
		Expires:  expires,
	}
	if l := spec.Limits; l != nil {
		t.Models = l.Models
		t.RequestsPerMinute = l.RequestsPerMinute
		t.TokensPerMinute = l.TokensPerMinute
		t.TokensPerDay, t.TokensPerMonth = l.TokensPerDay, l.TokensPerMonth
	}
	if c := callerFrom(ctx); c.Role != asAdmin {
		if err := s.restrictToCaller(&t, c); err != nil {
			return issued, err
		}
	}
	if t.Role == work.RoleInference && t.Tenant == "" {
		t.Tenant = DefaultTenant
	}
	if err := checkTokenTenant(t); err != nil {
		return issued, err
	}
	if err := s.Owners.BeforeUse(ctx, s.Loop, t.Tenant); err != nil {
		return issued, err
	}
	if err := s.prune(ctx, work.TimeOf(now)); err != nil {
		return issued, err
	}
	if spec.Key != "" {
		return s.importKey(ctx, t, spec.Key)
	}
	return s.storeWithNewSecret(ctx, t)
}

// storeWithNewSecret gives a token a new value, stores its hash, and returns the value.
func (s *tokenAPI) storeWithNewSecret(ctx context.Context, t work.Token) (apitype.NewToken, error) {
	secret := newSecret(t.ID)
	t.Hash = HashToken(secret)
	if _, err := s.Loop.Apply(ctx, engine.SetToken{Token: t}); err != nil {
		return apitype.NewToken{}, err
	}
	return apitype.NewToken{TokenInfo: s.tokenInfo(t), Token: secret}, nil
}

// prune deletes tokens that expired long ago, and lets the model gateway aggregate the usage records of deleted tokens.
// It scans all tokens, so it runs at most once a minute. The caller holds tenantMu.
func (s *tokenAPI) prune(ctx context.Context, now work.Time) error {
	if now.Sub(s.prunedAt).Abs() < time.Minute {
		return nil
	}
	s.prunedAt = now
	hasTasks := s.Loop.TokensOfTasks() // To those, a deleted token would count as revoked.
	isDateTrusted := !s.Loop.IsDateInDoubt()
	isStale := func(t work.Token) bool {
		return isDateTrusted && t.Expired(now.Add(-expiredTokenRetention)) && !hasTasks[t.ID]
	}
	if err := s.removeTokens(ctx, isStale); err != nil {
		return err
	}
	authState := s.Loop.Auth()
	s.Models.Usage().MergeRevoked(func(key string) bool {
		id, err := hex.DecodeString(key) // Keys that are not token IDs identify users.
		return err == nil && len(id) == idBytes && !authState.Tokens.Has(key)
	})
	return nil
}

func (s *tokenAPI) rotateToken(ctx context.Context, in *struct {
	TokenPath
	Body apitype.Rotation
}) (*response[apitype.NewToken], error) {
	now := s.now()
	overlap, err := parsePeriod("overlap", in.Body.Overlap, defaultOverlap)
	if err != nil {
		return nil, err
	}
	if in.ID == adminID {
		return s.rotateAdmin(now, overlap)
	}

	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	t, known := s.Loop.Auth().Tokens.Get(in.ID)
	if !known {
		return nil, work.NotFoundf("token %q not found: gpupool tokens lists them", in.ID)
	}

	at := work.TimeOf(now)
	// Unless the request gives ExpiresIn, the token's original lifetime starts again now. A token that never expires
	// (Expires is 0) then stays that way.
	lifetime := defaultExpiry
	if t.Expires != 0 {
		lifetime = min(t.Expires.Sub(max(t.Created, t.Rotated)), maxExpiry)
		overlap = max(0, min(overlap, t.Expires.Sub(at))) // The old secret must not outlive its own expiry.
	}
	if t.Expires != 0 || in.Body.ExpiresIn != "" {
		if t.Expires, err = parseExpiry("expires_in", in.Body.ExpiresIn, lifetime, now); err != nil {
			return nil, err
		}
	}

	t.PreviousHash = t.Hash
	t.PreviousExpires = at.Add(overlap)
	t.Rotated = at
	if overlap == 0 {
		t.PreviousHash, t.PreviousExpires = "", 0
	}
	return respond(s.storeWithNewSecret(ctx, t))
}

// rotateAdmin rotates the admin token that is in a file of this server.
func (s *tokenAPI) rotateAdmin(now time.Time, overlap time.Duration) (*response[apitype.NewToken], error) {
	secret, err := s.Admin.Rotate(now.Add(overlap))
	if err != nil {
		return nil, err
	}
	until := now.Add(overlap)
	return respond(apitype.NewToken{TokenInfo: apitype.TokenInfo{
		ID:       adminID,
		Role:     string(asAdmin),
		Created:  now,
		Rotated:  &now,
		OldUntil: &until,
	}, Token: secret}, nil)
}

func (s *tokenAPI) revokeToken(ctx context.Context, in *TokenPath) (*struct{}, error) {
	if t, _ := s.Loop.Auth().Tokens.Get(in.ID); !callerFrom(ctx).manages(t) {
		return nil, work.NotFoundf("you have no token %q: gpupool tokens lists yours", in.ID)
	}
	if in.ID == adminID {
		return nil, work.Conflictf(
			"the admin token cannot be revoked, only rotated: gpupool tokens rotate admin --overlap 0s")
	}
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	_, err := s.Loop.Apply(ctx, engine.RemoveToken{ID: in.ID})
	s.KeyUse.Forget(in.ID)
	return nil, err
}

// parseExpiry parses a lifetime and returns the expiry time, or 0 for never.
func parseExpiry(name, text string, fallback time.Duration, now time.Time) (work.Time, error) {
	if strings.EqualFold(text, never) {
		return 0, nil
	}
	d, err := parsePeriod(name, text, fallback)
	if err != nil {
		return 0, err
	}
	if d < time.Second || d > maxExpiry {
		return 0, work.Invalidf("%s %s is out of range: expected 1s to 87600h (ten years), or never", name, text)
	}
	return work.TimeOf(now.Add(d)), nil
}

func parsePeriod(name, text string, fallback time.Duration) (time.Duration, error) {
	if text == "" {
		return fallback, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || d > maxExpiry {
		return 0, work.Invalidf("invalid %s %q: expected a duration such as 2160h or 10m", name, text)
	}
	return d, nil
}

func (s *tokenAPI) createTenantToken(ctx context.Context, in *NamePath) (*response[apitype.Token], error) {
	issued, err := s.issueToken(ctx, apitype.TokenSpec{Role: string(asTenant), Tenant: in.Name, ExpiresIn: never})
	return respond(apitype.Token{Tenant: in.Name, Token: issued.Token}, err)
}

func (s *tokenAPI) revokeTenantTokens(ctx context.Context, in *NamePath) (*struct{}, error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	if !s.Loop.Auth().HasTenant(in.Name) {
		return nil, unknownTenant(in.Name)
	}
	return nil, s.removeTokens(ctx, func(t work.Token) bool { return t.Tenant == in.Name })
}

// removeTokens deletes the tokens that match. The caller holds tenantMu.
func (s *tokenAPI) removeTokens(ctx context.Context, match func(work.Token) bool) (err error) {
	var removals []engine.Event
	for t := range s.Loop.Auth().Tokens.All() {
		if match(t) {
			removals = append(removals, engine.RemoveToken{ID: t.ID})
			s.KeyUse.Forget(t.ID)
		}
	}
	for _, reply := range s.Loop.ApplyAll(ctx, removals...) {
		err = errors.Join(err, reply.Err)
	}
	return err
}
