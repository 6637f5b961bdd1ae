package apitype

// LoginPath is the route that returns a server's [LoginProvider], without authentication.
const LoginPath = "/auth/provider"

// LoginProvider is the OIDC provider at which a server's users log in. It is empty if there is none.
type LoginProvider struct {
	Issuer    string   `json:"issuer,omitempty"`
	ClientID  string   `json:"client_id,omitempty"`
	Scopes    []string `json:"scopes,omitempty"`
	DeviceURL string   `json:"device_url,omitempty"` // device authorization endpoint; empty if the provider has none
	TokenURL  string   `json:"token_url,omitempty"`
	RevokeURL string   `json:"revoke_url,omitempty"` // revocation endpoint (RFC 7009), if the provider has one
}
