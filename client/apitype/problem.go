package apitype

// Problem is an error response in the format of RFC 9457, with a machine-readable code.
type Problem struct {
	Title  string  `json:"title" doc:"HTTP status text" example:"Conflict"`
	Status int     `json:"status" doc:"HTTP status" example:"409"`
	Code   string  `json:"code" doc:"Machine-readable error code: invalid, impossible, unauthorized, forbidden, over_limit, not_found, conflict, stale_epoch, queue_full, rate_limited, unavailable or internal. Later versions may add values" example:"conflict"`
	Detail string  `json:"detail" doc:"Human-readable explanation, with the next step"`
	Field  string  `json:"field,omitempty" doc:"The part of the request that is at fault, if known" example:"dependencies"`
	Errors []Fault `json:"errors,omitempty" nullable:"false" doc:"The first 20 validation errors, and their locations"`
	Retry  int     `json:"retry_after_s,omitempty" doc:"Seconds after which a retry may succeed, as in Retry-After; absent if retrying does not help"`

	Current map[string]any `json:"current,omitempty" doc:"The present values of the fields that differ from those in the request's expected"`

	OpenAI *OpenAIError `json:"error,omitempty" doc:"The same error in OpenAI's format, on the model routes"`
}

// OpenAIError is an error in the format of OpenAI's API.
type OpenAIError struct {
	Message string  `json:"message"`
	Type    string  `json:"type"`
	Param   *string `json:"param"`
	Code    *string `json:"code"`
}

// Fault is one validation error, and its location in the request.
type Fault struct {
	Where   string `json:"where" example:"body.members"`
	Message string `json:"message"`
}

// Error returns Detail.
func (p *Problem) Error() string { return p.Detail }

// GetStatus returns the HTTP status of the response.
func (p *Problem) GetStatus() int { return p.Status }

// ContentType returns the media type of the error, given that of a successful response.
func (p *Problem) ContentType(ct string) string {
	if ct == "application/json" {
		return "application/problem+json"
	}
	return ct
}
