package config

// Tracing configures the OpenTelemetry exporter.
type Tracing struct {
	Endpoint    string  `yaml:"endpoint" default:"" doc:"OTLP/HTTP collector, such as http://127.0.0.1:4318; /v1/traces is appended if there is no path. Empty: $OTEL_EXPORTER_OTLP_TRACES_ENDPOINT, else $OTEL_EXPORTER_OTLP_ENDPOINT, else none."`
	Sample      Percent `yaml:"sample" default:"100%" doc:"Sampling rate for tasks submitted without a traceparent."`
	HeadersFile string  `yaml:"headers_file" default:"" doc:"File with request headers, one name=value per line. Empty: $OTEL_EXPORTER_OTLP_HEADERS."`
}

func (t Tracing) check() error {
	if t.Endpoint != "" && !isHTTPURL(t.Endpoint) {
		// The URL is omitted because it may contain a secret.
		return keyErrorf("tracing.endpoint", "expected an address such as http://127.0.0.1:4318")
	}
	return nil
}
