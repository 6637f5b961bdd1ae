package assess

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Access holds the address and credentials of a Prometheus. The files are read once.
type Access struct {
	URL       string
	TokenFile string // holds a bearer token
	BasicFile string // holds user:password
	CAFile    string // holds certificates to trust besides the system's

	Headers []string // each is "NAME: VALUE", and is sent with every request
}

// prometheus is a minimal client of the Prometheus HTTP API.
type prometheus struct {
	base   *url.URL
	header http.Header
	client *http.Client
	tries  uint

	warnings []string // the distinct ones of its answers so far
}

// queryTimeout exceeds Prometheus's own default of two minutes, so that its error arrives first.
const queryTimeout = 3 * time.Minute

func (a Access) connect() (*prometheus, error) {
	base, err := url.Parse(a.URL)
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" {
		return nil, fmt.Errorf("%q is not the address of a Prometheus: expected one such as http://prometheus.example:9090", a.URL)
	}
	base.RawQuery = ""
	base.Fragment = ""
	p := &prometheus{base: base, tries: 5}
	if p.header, err = parseHeaders(a.Headers); err != nil {
		return nil, err
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if a.CAFile != "" {
		pem, err := os.ReadFile(a.CAFile)
		if err != nil {
			return nil, fmt.Errorf("the certificates of --ca-file cannot be read: %w", err)
		}
		pool, err := x509.SystemCertPool()
		if err != nil {
			pool = x509.NewCertPool()
		}
		if !pool.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s holds no certificate: expected PEM", a.CAFile)
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	p.client = &http.Client{Transport: transport, Timeout: queryTimeout}
	switch {
	case a.TokenFile != "" && a.BasicFile != "":
		return nil, errors.New("give either --token-file or --basic-auth-file, not both")
	case p.header.Get("Authorization") != "" && a.TokenFile+a.BasicFile != "":
		return nil, errors.New("give either a --header Authorization or a file with credentials, not both")
	case a.TokenFile != "":
		token, err := readSecret(a.TokenFile)
		if err != nil {
			return nil, err
		}
		p.header.Set("Authorization", "Bearer "+token)
	case a.BasicFile != "":
		pair, err := readSecret(a.BasicFile)
		if err != nil {
			return nil, err
		}
		if !strings.Contains(pair, ":") {
			return nil, fmt.Errorf("%s is malformed: expected one line, user:password", a.BasicFile)
		}
		p.header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(pair)))
	}
	return p, nil
}

var headerLine = lazyregexp.New(`^([\w.-]+):[ \t]*([^\x00-\x20\x7f][^\x00-\x1f\x7f]*)$`)

// parseHeaders quotes no header in its error, since a value may be a secret.
func parseHeaders(lines []string) (http.Header, error) {
	header := http.Header{}
	for i, line := range lines {
		m := headerLine().FindStringSubmatch(line)
		if m == nil {
			return nil, fmt.Errorf("--header number %d is malformed: expected NAME: VALUE on one line, such as 'X-Scope-OrgID: team-a'", i+1)
		}
		header.Add(m[1], m[2])
	}
	return header, nil
}

func readSecret(path string) (string, error) {
	b, err := input.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("the credentials cannot be read: %w", err)
	}
	s, err := input.Secret(path, b)
	if err != nil {
		return "", err
	}
	s = strings.TrimSpace(s)
	if s == "" || strings.ContainsAny(s, "\r\n") {
		return "", fmt.Errorf("%s is malformed: expected one line with the credentials", path)
	}
	return s, nil
}

// After these errors, the caller should retry with a shorter range.
var (
	errTooManySamples = errors.New("the query exceeds the server's sample limit")
	errTimedOut       = errors.New("the query timed out")
)

// get calls the API and decodes up to maxBytes of the response. It retries transient errors with back-off, but not the
// timeout of a range that the caller can shorten.
func get[T any](ctx context.Context, p *prometheus, path string, q url.Values, maxBytes int64) (T, error) {
	canShorten := q.Has("step") && q.Get("start") != q.Get("end")
	attempt := func() (T, error) {
		var x apiResponse[T]
		err := p.request(ctx, path, q, maxBytes, &x)
		if canShorten && errors.Is(err, errTimedOut) {
			return x.Data, backoff.Permanent(err)
		}
		if x.IsPartial {
			x.Warnings = append(x.Warnings, "the answer is partial")
		}
		p.addWarnings(x.Warnings)
		return x.Data, err
	}
	data, err := backoff.Retry(ctx, attempt, backoff.WithBackOff(newBackOff()), backoff.WithMaxTries(p.tries))
	return data, cmp.Or(ctx.Err(), err)
}

func newBackOff() backoff.BackOff {
	return &backoff.ExponentialBackOff{
		InitialInterval:     200 * time.Millisecond,
		RandomizationFactor: 0.5,
		Multiplier:          2,
		MaxInterval:         10 * time.Second,
	}
}

func (p *prometheus) addWarnings(warnings []string) {
	const kept = 5 // A warning may quote the time, and so differ for each query.
	for _, w := range warnings {
		if w = firstLine(w, nil); len(p.warnings) < kept && !slices.Contains(p.warnings, w) {
			p.warnings = append(p.warnings, w)
		}
	}
}

// warningNotes returns a note if an answer had warnings. Thanos answers so, with status 200, while a store is down.
func (p *prometheus) warningNotes() []string {
	if p.warnings == nil {
		return nil
	}
	return []string{"Data may be missing, because Prometheus answered with warnings: " + strings.Join(p.warnings, ", ") + "."}
}

// withWarnings adds the warnings to an error, which they may explain.
func (p *prometheus) withWarnings(err error) error {
	if p.warnings == nil {
		return err
	}
	return fmt.Errorf("%w. %s", err, p.warningNotes()[0])
}

func (p *prometheus) request(ctx context.Context, path string, q url.Values, maxBytes int64, into any) error {
	address := p.base.JoinPath(path).String() //nolint:gosec // Each caller's path is a constant.
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, address, strings.NewReader(q.Encode()))
	if strings.HasSuffix(path, "/values") { // This endpoint does not accept POST.
		req, err = http.NewRequestWithContext(ctx, http.MethodGet, address+"?"+q.Encode(), http.NoBody)
	}
	if err != nil {
		return backoff.Permanent(err)
	}
	maps.Copy(req.Header, p.header)
	req.Host = cmp.Or(p.header.Get("Host"), req.Host)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	resp, err := p.client.Do(req)
	if isQueryTimeout(err) {
		return fmt.Errorf("%w: the Prometheus at %s did not answer within %s", errTimedOut, p.base.Redacted(), p.client.Timeout)
	}
	if err != nil {
		return fmt.Errorf("the Prometheus at %s does not answer: %w; is the address right, and can this machine reach it?",
			p.base.Redacted(), errors.Unwrap(err)) // The *url.Error around it would repeat the address.
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return p.statusError(resp)
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, maxBytes)).Decode(into)
	if isQueryTimeout(err) {
		return fmt.Errorf("%w: the answer of %s did not end within %s", errTimedOut, p.base.Redacted(), p.client.Timeout)
	}
	if err != nil {
		return fmt.Errorf("the answer of %s is not a Prometheus response: %w", p.base.Redacted(), err)
	}
	return nil
}

// isQueryTimeout reports whether a server that was reached has taken too long.
func isQueryTimeout(err error) bool {
	op, isOp := errors.AsType[*net.OpError](err)
	return errors.Is(err, context.DeadlineExceeded) && (!isOp || op.Op != "dial")
}

// timeoutText matches the errors of Prometheus, Thanos, Mimir and VictoriaMetrics for a slow query.
var timeoutText = lazyregexp.New(`(?i)timed out|timeout|deadline exceeded`)

// statusError converts a response other than 200 to an error, which is permanent unless a retry may help.
func (p *prometheus) statusError(resp *http.Response) error {
	b, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	var reply struct{ Error string }
	_ = json.Unmarshal(b, &reply)
	switch code := resp.StatusCode; {
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return backoff.Permanent(fmt.Errorf("the Prometheus at %s requires authentication (%s): "+
			"put USER:PASSWORD@ in its URL or, with assess, give --token-file or --basic-auth-file; "+
			"Mimir needs --header 'X-Scope-OrgID: TENANT'",
			p.base.Redacted(), resp.Status))
	case code == http.StatusNotFound:
		return backoff.Permanent(fmt.Errorf("there is no Prometheus at %s (%s): expected the base URL of /api/v1/query_range",
			p.base.Redacted(), resp.Status))
	case strings.Contains(reply.Error, "too many samples"), strings.Contains(reply.Error, "maximum resolution"), code == http.StatusRequestEntityTooLarge:
		return backoff.Permanent(fmt.Errorf("%w: %s", errTooManySamples, reply.Error))
	case code == http.StatusGatewayTimeout, code == http.StatusRequestTimeout, timeoutText().MatchString(reply.Error):
		return fmt.Errorf("%w: the Prometheus at %s answers %s: %s", errTimedOut, p.base.Redacted(), resp.Status, firstLine(reply.Error, b))
	case code == http.StatusTooManyRequests, code >= 500:
		return fmt.Errorf("the Prometheus at %s answers %s: %s", p.base.Redacted(), resp.Status, firstLine(reply.Error, b))
	default:
		return backoff.Permanent(fmt.Errorf("the Prometheus at %s rejected the query (%s): %s",
			p.base.Redacted(), resp.Status, firstLine(reply.Error, b)))
	}
}

func firstLine(message string, body []byte) string {
	line, _, _ := strings.Cut(strings.TrimSpace(cmp.Or(message, string(body))), "\n")
	return strconv.Quote(line[:min(len(line), 300)])
}

// apiResponse is the envelope of every API response.
type apiResponse[T any] struct {
	Data      T
	Warnings  []string
	IsPartial bool // VictoriaMetrics sets it while a storage node is down
}

// stringList fetches a list of label names or values.
func (p *prometheus) stringList(ctx context.Context, path string, q url.Values) ([]string, error) {
	return get[[]string](ctx, p, path, q, 1<<26)
}

// matrix is a list of series.
type matrix struct {
	Result []struct {
		Metric map[string]string
		Value  sample // set by instant queries
		Values []sample
	}
}

// sample is a timestamp and a value, encoded as [1764547200,"0.5"].
type sample struct{ at, value float64 }

// UnmarshalJSON implements json.Unmarshaler.
func (s *sample) UnmarshalJSON(b []byte) error {
	at, value, ok := strings.Cut(strings.Trim(string(b), "[] \n\t"), ",")
	var err error
	if s.at, err = strconv.ParseFloat(strings.TrimSpace(at), 64); err == nil {
		s.value, err = strconv.ParseFloat(strings.Trim(value, "\" \n\t"), 64)
	}
	if err != nil || !ok {
		return fmt.Errorf(`expected a sample such as [1764547200,"0.5"], got %.60s`, b)
	}
	return nil
}

// matrix runs a range query.
func (p *prometheus) matrix(ctx context.Context, query string, from, to time.Time, step time.Duration) (matrix, error) {
	q := url.Values{
		"query": {query},
		"start": {formatUnixSeconds(from)},
		"end":   {formatUnixSeconds(to)},
		"step":  {strconv.FormatFloat(step.Seconds(), 'f', -1, 64)},
	}
	return get[matrix](ctx, p, "api/v1/query_range", q, 1<<30)
}

func formatUnixSeconds(t time.Time) string {
	return strconv.FormatFloat(float64(t.UnixMilli())/1000, 'f', 3, 64)
}

// instant runs an instant query.
func (p *prometheus) instant(ctx context.Context, query string, at time.Time, maxBytes int64) (matrix, error) {
	return get[matrix](ctx, p, "api/v1/query", url.Values{"query": {query}, "time": {formatUnixSeconds(at)}}, maxBytes)
}
