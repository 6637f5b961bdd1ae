package openai

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"golang.org/x/sync/errgroup"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Limits for health and metrics requests. The timeout matters because an engine may be put to sleep while it answers.
const (
	pollTimeout  = 5 * time.Second
	maxPollBytes = 4 << 20
)

// isHealthOrMetrics reports whether the request is a health check or a metrics scrape.
func (x *exchange) isHealthOrMetrics() bool {
	names := []string{"metrics", "health", "healthz", "healthcheck", "ping", "ready", "readyz", "live", "livez"}
	return (x.r.Method == http.MethodGet || x.r.Method == http.MethodHead) && slices.Contains(names, path.Base(x.path))
}

// poll answers a status request without the scheduler, so that monitoring neither starts a model nor keeps it awake. A
// model that is not awake is reported as healthy, since a request would wake it, and has no metrics or properties.
func (x *exchange) poll(w http.ResponseWriter) {
	ctx, cancel := context.WithTimeout(x.r.Context(), pollTimeout)
	defer cancel()
	target := x.path
	if x.r.URL.RawQuery != "" {
		target += "?" + x.r.URL.RawQuery
	}
	// Forward the request to an awake engine, if there is one. A LoRA adapter uses the engines of its base model.
	if awake := x.gateway.Endpoint.AwakeEngines(cmp.Or(x.model.Base, x.model.Name)); len(awake) > 0 {
		resp, err := roundTrip(ctx, awake[0], x.r.Method, target, forwardedHeader(x.r.Header), payload{})
		if err != nil {
			writeError(w, x.r, asError(fmt.Errorf("the engine of model %s does not answer: %w", x.model.Name, err)))
			return
		}
		defer resp.Body.Close()
		c := newClient(w, x.r, &x.gateway.memory.unread)
		defer c.close()
		c.pos = notSSE // The response is not a stream of server-sent events.
		c.begin(resp.StatusCode, resp.Header)
		c.deadline.setFinal()
		_, _ = io.Copy(w, resp.Body) // After an error, the poller asks again.
		return
	}
	if x.isPropsPoll() {
		writeNotLoaded(w)
		return
	}
	if path.Base(x.path) == "metrics" {
		w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, `{"status":"ok","awake":%t}`+"\n", x.model.IsRemote())
}

// EngineMetrics serves the metrics of all awake engines, labelled with their model and worker. Engines
// that have none, or do not answer in time, are left out. So are those with too many, which a header says.
func (g *Gateway) EngineMetrics(w http.ResponseWriter, r *http.Request) {
	const maxConcurrent = 4
	engines := g.Endpoint.AwakeEngines("")
	all := make(prometheus.Gatherers, len(engines))
	tooLong := make([]bool, len(engines))
	var scrapes errgroup.Group
	scrapes.SetLimit(maxConcurrent)
	for i, e := range engines {
		scrapes.Go(func() error {
			var families []*dto.MetricFamily
			families, tooLong[i] = scrape(r.Context(), e)
			all[i] = prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return families, nil })
			return nil
		})
	}
	_ = scrapes.Wait() // None fails.
	if i := slices.Index(tooLong, true); i >= 0 {
		note := fmt.Sprintf("the metrics of model %s are left out: they are larger than the limit of %d MiB",
			event.ModelOf(engines[i].Name), maxPollBytes>>20)
		w.Header().Set(apitype.HeaderIncomplete, note)
		g.Log.Warn(note)
	}
	promhttp.HandlerFor(all, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, DisableCompression: true}).ServeHTTP(w, r)
}

func scrape(ctx context.Context, e endpoint.Engine) (all []*dto.MetricFamily, tooLong bool) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout/2)
	defer cancel()
	resp, err := roundTrip(ctx, e, http.MethodGet, "/metrics", http.Header{}, payload{})
	if err != nil {
		return nil, false
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxPollBytes+1)) // Parsing must not count against the engine's time.
	if tooLong = len(body) > maxPollBytes; tooLong || err != nil || resp.StatusCode != http.StatusOK {
		return nil, tooLong
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(body))
	if err != nil {
		return nil, false
	}
	served := event.ModelOf(e.Name)
	for name, family := range families { // map order is irrelevant: the gatherer sorts them
		family.Help = &name // Help texts differ between engine versions, and the gatherer drops conflicting ones.
		for _, m := range family.GetMetric() {
			m.Label = append(m.Label, &dto.LabelPair{Name: new("gpupool_model"), Value: &served},
				&dto.LabelPair{Name: new("gpupool_worker"), Value: new(strconv.FormatUint(e.Worker, 10))})
			if e.Name != served { // A further replica on one worker would repeat the series of the first.
				// Its name is the model's name, a separator, and the replica's number.
				m.Label = append(m.Label, &dto.LabelPair{Name: new("gpupool_replica"), Value: new(e.Name[len(served)+1:])})
			}
		}
		all = append(all, family)
	}
	return all, false
}
