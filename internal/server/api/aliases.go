package api

// aliasRoutes registers superseded routes, which are kept for compatibility.
func aliasRoutes(s *server, pools *poolAPI, tokens *tokenAPI) {
	register(s.group("pool"), op{
		id:          "pool-shadow",
		route:       "GET /v1/pools/{name}/shadow",
		summary:     "Show what a pool would allocate in dynamic mode",
		description: "The same as the field shadow of list-pools.",
	}, pools.poolShadow)
	register(s.group("tenants"), op{
		id:          "create-token",
		route:       "POST /v1/tenants/{name}/tokens",
		status:      201,
		summary:     "Create a tenant token that never expires",
		description: "Prefer make-token, whose tokens have a name and an expiry.",
	}, tokens.createTenantToken)
	register(s.group("tenants"), op{
		id:      "revoke-tokens",
		route:   "DELETE /v1/tenants/{name}/tokens",
		summary: "Revoke all tokens of a tenant",
	}, tokens.revokeTenantTokens)
}
