package apitype

import "time"

// TokenSpec is the request to create an API token.
type TokenSpec struct {
	Name      string `json:"name,omitempty" maxLength:"128" doc:"Name that says what the token is for" example:"ci"`
	Role      string `json:"role" enum:"inference,viewer,tenant,operator,admin" doc:"inference: calls models, and nothing else. viewer: read-only. tenant: also submits and manages its tenant's tasks. operator: manages all tenants' tasks and the pools. admin: also manages tenants and tokens"`
	Tenant    string `json:"tenant,omitempty" maxLength:"128" doc:"Tenant that the token belongs to. Required for the tenant role. The inference role defaults to the tenant named default. Optional for a viewer, which then sees only that tenant"`
	ReadOnly  bool   `json:"read_only,omitempty" doc:"Only read requests are allowed"`
	ExpiresIn string `json:"expires_in,omitempty" format:"span-or-never" maxLength:"32" doc:"Lifetime: a duration, or never; default: 2160h (90 days)" example:"720h"`

	Limits *TokenLimits `json:"limits,omitempty" doc:"Model allowlist and rate limits; only for tokens with the inference role"`
	Key    string       `json:"key,omitempty" doc:"An existing API key to use as the secret, of 16 to 1,024 characters; only for admins and the inference role"`
}

// TokenLimits restrict a token with the inference role. Zero values mean no limit.
type TokenLimits struct {
	Models            []string `json:"models,omitempty" maxItems:"1000" doc:"The only models that it may call, by name or alias"`
	RequestsPerMinute int      `json:"requests_per_minute,omitempty" minimum:"0" maximum:"1000000000" doc:"Maximum requests per minute for this API token"`
	TokensPerMinute   int      `json:"tokens_per_minute,omitempty" minimum:"0" maximum:"1000000000" doc:"Maximum prompt and output tokens per minute for this API token"`

	TokensPerDay   int64 `json:"tokens_per_day,omitempty" minimum:"0" maximum:"1000000000000000" doc:"Its allowance of prompt and output tokens for each day, in UTC"`
	TokensPerMonth int64 `json:"tokens_per_month,omitempty" minimum:"0" maximum:"1000000000000000" doc:"The same for each calendar month"`
}

// TokenUpdate changes a token's expiry, or an inference key's limits. A nil limit is kept, and a zero one is removed.
type TokenUpdate struct {
	Models            *[]string `json:"models,omitempty" maxItems:"1000" doc:"The only models that it may call; an empty list allows all"`
	RequestsPerMinute *int      `json:"requests_per_minute,omitempty" minimum:"0" maximum:"1000000000" doc:"Maximum requests per minute; 0 removes the limit"`
	TokensPerMinute   *int      `json:"tokens_per_minute,omitempty" minimum:"0" maximum:"1000000000" doc:"Maximum prompt and output tokens per minute; 0 removes the limit"`

	TokensPerDay   *int64 `json:"tokens_per_day,omitempty" minimum:"0" maximum:"1000000000000000" doc:"Its allowance for each day, in UTC; 0 removes it"`
	TokensPerMonth *int64 `json:"tokens_per_month,omitempty" minimum:"0" maximum:"1000000000000000" doc:"The same for each calendar month"`

	ExpiresIn string `json:"expires_in,omitempty" format:"span-or-never" maxLength:"32" doc:"Lifetime from now: a duration, or never; default: unchanged" example:"720h"`

	Expected *Expected `json:"expected,omitempty" doc:"The values that the client saw of the fields that it changes, by their keys in a token's limits. If one differs now, the answer is 409, and nothing changes"`
}

// Rotation is the request to give a token a new secret value.
type Rotation struct {
	Overlap   string `json:"overlap,omitempty" format:"span" maxLength:"32" doc:"How long the old value stays valid; default: 24h" example:"1h"`
	ExpiresIn string `json:"expires_in,omitempty" format:"span-or-never" maxLength:"32" doc:"Lifetime of the new value; default: the token's original lifetime"`
}

// TokenInfo describes a token. It omits the secret value, of which the server stores only a hash.
type TokenInfo struct {
	ID       string     `json:"id"`
	Name     string     `json:"name,omitempty"`
	Role     string     `json:"role" enum:"inference,viewer,tenant,operator,admin"`
	Tenant   string     `json:"tenant,omitempty" doc:"Absent if the token belongs to no tenant"`
	ReadOnly bool       `json:"read_only,omitempty"`
	Created  time.Time  `json:"created"`
	Rotated  *time.Time `json:"rotated,omitempty"`
	Creator  string     `json:"creator,omitempty" doc:"The user who made this key for themselves. It outlives their account"`
	OldUntil *time.Time `json:"old_until,omitempty" doc:"Until when the value before the last rotation stays valid"`
	Expires  *time.Time `json:"expires,omitempty" doc:"Absent if the token never expires"`
	Expired  bool       `json:"expired,omitempty"`
	LastUsed *time.Time `json:"last_used,omitempty" doc:"Last use on this server, at least to the hour; absent if none is known"`

	UnusedSince *time.Time `json:"unused_since,omitempty" doc:"Set instead of last_used if the token is older than the record of uses, which begins then"`

	Limits *TokenLimits `json:"limits,omitempty" doc:"Model allowlist and rate limits; only for tokens with the inference role"`

	SpentToday     int64 `json:"spent_today,omitempty" doc:"Tokens that a key with an allowance has used, in UTC"`
	SpentThisMonth int64 `json:"spent_this_month,omitempty"`
}

// NewToken is a created or rotated token with its secret value, which cannot be retrieved later.
type NewToken struct {
	TokenInfo
	Token string `json:"token"`
}

// SecretValue is the request to store a secret.
type SecretValue struct {
	Value string `json:"value" minLength:"1" maxLength:"65536"`
}

// AuditEntry is one request in the audit log.
type AuditEntry struct {
	At        time.Time `json:"at"`
	Request   string    `json:"request" doc:"Request ID, as in the response header X-Request-Id"`
	Operation string    `json:"operation,omitempty" doc:"API operation ID; absent if the request was rejected before routing"`
	Method    string    `json:"method"`
	Path      string    `json:"path" doc:"Request path, without the query"`
	Object    string    `json:"object,omitempty" doc:"Path of the object that was created"`
	By        string    `json:"by,omitempty" doc:"Token ID, OIDC subject or certificate subject; absent if unauthenticated"`
	Name      string    `json:"name,omitempty" doc:"Name of the token or user"`
	How       string    `json:"how,omitempty" doc:"token, oidc or certificate"`
	Role      string    `json:"role,omitempty"`
	Tenant    string    `json:"tenant,omitempty" doc:"The caller's tenant; absent for callers who see all tenants"`
	From      string    `json:"from" doc:"Remote address"`
	Forwarded string    `json:"forwarded,omitempty" doc:"Unverified value of X-Forwarded-For"`
	Omitted   int       `json:"omitted,omitempty" doc:"Number of earlier rejected requests of this caller, or of this address if it is unauthenticated, that were not logged because of rate limiting"`
	Status    int       `json:"status" doc:"HTTP status; 0 if no response was sent"`
	Code      string    `json:"code,omitempty" doc:"Error code of a rejected request"`
	TookMS    float64   `json:"took_ms"`
	Warning   string    `json:"warning,omitempty" doc:"The precaution that the request overruled, or that its token had expired"`
}

// Session is a sign-in link or a session token for the web UI.
type Session struct {
	Token   string    `json:"token" doc:"A single-use token for a sign-in link or, in exchange for that, the web UI's session token"`
	URL     string    `json:"url" doc:"URL of the web UI"`
	Expires time.Time `json:"expires"`
}

// Token is the response of the create-token operation: a tenant token that never expires.
type Token struct {
	Tenant string `json:"tenant"`
	Token  string `json:"token" doc:"Shown only once"`
}
