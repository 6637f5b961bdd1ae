package tracing

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
)

// Open makes what sends traces where the settings say, or else the environment; nil for nowhere.
func Open(set config.Tracing, tasks *lifecycle.Tracker, installation, version string, log *slog.Logger) (*Tracer, error) {
	to, err := endpoint(set.Endpoint)
	if err != nil || to == "" {
		return nil, err
	}
	with, err := headers(set.Headers)
	if err != nil {
		return nil, err
	}
	sample := sampledShare(float64(set.Sample))
	if sample == 0 && os.Getenv("OTEL_TRACES_SAMPLER") != "" {
		return nil, nil //nolint:nilnil // Nothing is to be sent.
	}
	who := pairs(os.Getenv("OTEL_RESOURCE_ATTRIBUTES"), ",")
	who["service.name"] = cmp.Or(os.Getenv("OTEL_SERVICE_NAME"), who["service.name"], "gpupool")
	who["service.version"], who["service.instance.id"] = version, installation
	return New(Options{Endpoint: to, Headers: with, Sample: sample, Installation: installation, Resource: who, Log: log}, tasks), nil
}

// sampledShare is the share of traces to send: that of OTEL_TRACES_SAMPLER, or else the configured one.
func sampledShare(configured float64) float64 {
	switch strings.TrimPrefix(strings.ToLower(os.Getenv("OTEL_TRACES_SAMPLER")), "parentbased_") {
	case "always_off":
		return 0
	case "always_on":
		return 1
	case "traceidratio":
		if ratio, err := strconv.ParseFloat(os.Getenv("OTEL_TRACES_SAMPLER_ARG"), 64); err == nil && ratio >= 0 && ratio <= 1 {
			return ratio
		}
		return 1
	}
	return configured
}

// endpoint is the whole address. That of the environment for all signals gets the
// path of traces, as OpenTelemetry has it, and so does a setting without a path.
func endpoint(set string) (string, error) {
	exporters := strings.ToLower(cmp.Or(os.Getenv("OTEL_TRACES_EXPORTER"), "otlp"))
	if (strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") || !strings.Contains(exporters, "otlp")) && set == "" {
		return "", nil
	}
	from, base := set, true
	if from == "" {
		from, base = os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), false
	}
	if from == "" {
		from, base = os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT"), true
	}
	if from == "" {
		return "", nil
	}
	u, err := url.Parse(from)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return "", errors.New("invalid trace collector URL: expected something like http://127.0.0.1:4318 in tracing.endpoint or $OTEL_EXPORTER_OTLP_ENDPOINT")
	}
	if base && (set == "" || strings.Trim(u.Path, "/") == "") {
		u = u.JoinPath("v1", "traces")
	}
	return u.String(), nil
}

// headers are those of the file, else of the environment.
func headers(file string) (map[string]string, error) {
	if file == "" {
		return pairs(cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_HEADERS"), os.Getenv("OTEL_EXPORTER_OTLP_HEADERS")), ","), nil
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("cannot read the trace collector's headers: %w; give a file with lines of name=value in tracing.headers_file", err)
	}
	return pairs(string(b), "\n"), nil
}

// pairs reads name=value, the values escaped as in a URL where they come from the
// environment; what is neither is left out.
func pairs(s, between string) map[string]string {
	out := map[string]string{}
	for kv := range strings.SplitSeq(s, between) {
		name, value, ok := strings.Cut(kv, "=")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		if !ok || name == "" || strings.HasPrefix(name, "#") {
			continue
		}
		if plain, err := url.PathUnescape(value); err == nil && between == "," {
			value = plain
		}
		out[name] = value
	}
	return out
}
