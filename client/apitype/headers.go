package apitype

// PreferShortTasks is the value of the request header Prefer that shortens the long values of listed tasks.
const PreferShortTasks = "return=minimal"

// Response headers.
const (
	// HeaderIncomplete is set if an answer lacks part of the period that was asked for. It says which, in English.
	HeaderIncomplete = "Gpupool-Incomplete"
	// HeaderModel names the target that answers a request to a selector. A stream lacks it if keep-alives came first.
	HeaderModel = "Gpupool-Model"
	// HeaderVia lists the remote models that a request has passed, as opaque words, so that servers cannot send it in a circle.
	HeaderVia = "Gpupool-Via"
	// HeaderTest says that a request to a model comes from gpupool's own chat.
	HeaderTest = "Gpupool-Test"
	// HeaderCertificateExpires is set by /healthz if the server has a TLS certificate. It is a time in RFC 3339.
	HeaderCertificateExpires = "Gpupool-Certificate-Expires"
	// HeaderCredentialsRefused is set by /healthz while the Kubernetes API server refuses the server's credentials.
	HeaderCredentialsRefused = "Gpupool-Credentials-Refused" //nolint:gosec // It is a name, and no credential.
)
