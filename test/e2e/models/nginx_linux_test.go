package models

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
	"github.com/gpupool/gpupool/test/harness"
)

const (
	duelModels    = 3
	maxAddedWait  = 30 * time.Second // a few swaps and a start, and far less than a long answer
	duelTokenTime = "STANDIN_TOKEN_TIME=40ms"
)

// atFullSize reports whether make check-endpoint runs the tests. Only then do times decide anything.
func atFullSize() bool { return os.Getenv("GPUPOOL_TARGET") == "check-endpoint" }

// TestSameAsNginx sends drawn traffic both to gpupool, which swaps its models and suffers drawn events, and to nginx
// in front of engines that always run. gpupool must answer whole whatever nginx does, and report what its clients saw.
func TestSameAsNginx(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	opponent, runs := startOpponent(t), 2
	if atFullSize() {
		runs = 100
	}
	var mu sync.Mutex
	counts, worst := map[string]int{}, 0.0
	t.Cleanup(func() {
		t.Logf("%v; report differs by at most %.1f points", counts, worst)
		exemptions.Use(t, "killed-streams", counts["exempt: stream of a killed engine"])
		exemptions.Use(t, "resent-backlogs", counts["exempt: backlog sent again"])
		exemptions.Use(t, "unchecked-pauses", counts["exempt: wait for an unchecked model"])
	})
	for seed := range runs {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			d := newDuel(t, opponent, seed)
			kinds := slices.Sorted(maps.Keys(duelEvents))
			var events []func(*duel)
			for _, i := range d.rand.Perm(len(kinds))[:3] {
				t.Log(kinds[i])
				d.counts[kinds[i]]++
				events = append(events, duelEvents[kinds[i]])
			}
			for _, violation := range d.play(events...) {
				t.Error(violation)
			}
			mu.Lock()
			defer mu.Unlock()
			worst = max(worst, d.reportError)
			t.Logf("longest added wait: %s", d.addedWait.Round(100*time.Millisecond))
			for what, n := range d.counts {
				counts[what] += n
			}
		})
	}
}

// Each mutation takes away something that the endpoint depends on.
func TestSameAsNginxMutations(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-endpoint")
	opponent := startOpponent(t)
	for _, c := range []struct {
		name, want string
		event      func(*duel)
	}{
		{"no drain", "lost", func(d *duel) { d.server.StopWith(syscall.SIGKILL); d.start() }},
		{"no queue", "lost", func(d *duel) { d.configure("limits: {model_requests: 1}"); d.restart() }},
		{"no rollback", "lost", func(d *duel) { d.mustRun("models", "remove", d.models[0]); d.run(d.definition(0, "--typo")...) }},
		{"forgotten verdicts", "report", func(d *duel) {
			d.server.StopWith(syscall.SIGTERM)
			harness.Must(d.t, os.Remove(filepath.Join(d.server.Data, "model-savings.json")))
			d.start()
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			violations := newDuel(t, opponent, 1).play(c.event)
			t.Logf("%d violations", len(violations))
			if !slices.ContainsFunc(violations, func(v string) bool { return strings.HasPrefix(v, c.want) }) {
				t.Errorf("want one that begins with %q, got %q", c.want, violations)
			}
		})
	}
}

// heldSocket returns a listening socket to pass to a server, and its address.
func heldSocket(t *testing.T) (*os.File, string) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	harness.Must(t, err)
	defer l.Close()
	file, err := l.File()
	harness.Must(t, err)
	t.Cleanup(func() { _ = file.Close() })
	return file, l.Addr().String()
}

// startOpponent returns the URL of an nginx that serves each model below /NAME, from a GPU of its own.
func startOpponent(t *testing.T) string {
	const nginx = "/usr/sbin/nginx"
	hosttest.RequirePrograms(t, nginx)
	var routes strings.Builder
	for i := range duelModels {
		h, name := newGPUHost(t, 1, vllmTakesAll), fmt.Sprint("model-", i)
		h.standInEnv = append(h.standInEnv, duelTokenTime)
		e := h.mustStartStandIn(h.writeModel(name, unrelatedModel(i)), "--served-model-name", name)
		fmt.Fprintf(&routes, "location /%s/ { proxy_pass %s/; }\n", name, e.url)
	}
	dir := t.TempDir()
	_, reserved := heldSocket(t) // nginx cannot choose a free port, so it takes this one on another loopback address.
	address := strings.Replace(reserved, "127.0.0.1", "127.0.0.2", 1)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "conf"), fmt.Appendf(nil, `daemon off; master_process off; pid pid; events { worker_connections 4000; }
		http { access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
		proxy_buffering off; server { listen %s backlog=4096; %s } }`, address, &routes), 0o600))
	cmd := exec.Command("prlimit", "--nofile=4096", nginx, "-p", dir, "-c", "conf", "-e", "stderr")
	cmd.Stderr = os.Stderr
	harness.Must(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	harness.Until(t.Context(), t, "nginx answers", func() bool {
		return openAIClient{"http://" + address + "/model-0", "key"}.chat(t.Context(), "model-0", "model-0") == nil
	})
	return "http://" + address
}

// outcome is what became of one request on both sides.
type outcome struct {
	model        string
	began, ended time.Time
	tokens       slo.Stream    // of a stream through gpupool
	addedWait    time.Duration // for its first token, beyond nginx's
	retries      int
	late         bool
	ours, theirs error
}

func (o *outcome) good() bool { return o.ours == nil && !o.late }

// timedStream is a stream as its client sees it, under the default SLOs.
func (s *modelServer) timedStream(c openAIClient, model string, tokens int) outcome {
	o := outcome{model: model, began: time.Now(), tokens: slo.Stream{TTFTLimit: 10 * time.Second, ITLLimit: 100 * time.Millisecond}}
	o.ours = c.stream(s.ctx, model, model, tokens, func() { o.tokens.Add(time.Since(o.began), 0, 1) })
	o.ended, o.late = time.Now(), !o.tokens.Good()
	return o
}

func (s *modelServer) newKey() openAIClient {
	key, err := s.server.Client(s.api.url).MakeToken(s.ctx, apitype.TokenSpec{Role: "inference"})
	harness.Must(s.t, err)
	return openAIClient{s.api.url, key.Token}
}

// These stand for the length of a request that does not stream. Only a batch has no deadline.
const whole, batched = 0, -1

// send sends a request to both sides, without retries.
func (d *duel) send(key openAIClient, model string, tokens int) outcome {
	theirs, nginx := make(chan error), openAIClient{d.opponent + "/" + model, "key"}
	o := outcome{model: model, began: time.Now()}
	began, theirWait := o.began, time.Duration(0)
	if tokens > 0 {
		go func() {
			theirs <- nginx.stream(d.ctx, model, model, tokens, func() { theirWait = cmp.Or(theirWait, time.Since(began)); d.progressed() })
		}()
		o = d.timedStream(key, model, tokens)
	} else {
		go func() { theirs <- nginx.chat(d.ctx, model, model) }()
		o.ours = key.chat(d.ctx, model, model)
		for tokens == batched && strings.Contains(fmt.Sprint(o.ours), "had not started: send it again") {
			time.Sleep(time.Second) // its Retry-After
			o.ours, o.retries = key.chat(d.ctx, model, model), o.retries+1
		}
		o.late = tokens == whole && time.Since(o.began) > 10300*time.Millisecond
	}
	o.theirs = <-theirs
	o.addedWait = o.tokens.First - theirWait
	d.mu.Lock()
	defer d.mu.Unlock()
	d.outcomes = append(d.outcomes, o)
	return o
}

// sendLong sends a long answer, and notes its end if its model had never slept and woken, and so could not be paused.
func (d *duel) sendLong(key openAIClient, model string, tokens int) {
	var neverWoke atomic.Bool
	defer time.AfterFunc(maxAddedWait/2, func() { neverWoke.Store(len(d.events("wake", model)) == 0) }).Stop()
	if o := d.send(key, model, tokens); neverWoke.Load() {
		d.uncheckedUntil = o.ended
	}
}

// judgedWait is a request's added wait. Of one that lasted until uncheckedUntil, only the rest counts.
func (d *duel) judgedWait(o outcome) time.Duration {
	rest := o.began.Add(o.tokens.First).Sub(d.uncheckedUntil)
	spansIt := rest > -time.Second && rest < o.addedWait // Two clients can see those moments in either order.
	if o.addedWait <= maxAddedWait || !spansIt {
		return o.addedWait
	}
	d.counts["exempt: wait for an unchecked model"]++
	return rest
}

// play runs chat clients and batches through the events, and returns the violations.
func (d *duel) play(events ...func(*duel)) []string {
	before := d.report()
	var clients sync.WaitGroup
	stop := make(chan struct{})
	finish := sync.OnceFunc(func() { close(stop); clients.Wait() })
	defer finish()
	people := d.newKey()
	for range 3 + d.rand.IntN(4) {
		own := rand.New(rand.NewPCG(d.rand.Uint64(), 0))
		clients.Go(func() {
			for {
				d.send(people, d.models[own.IntN(len(d.models))], 5+own.IntN(30))
				select {
				case <-stop:
					return
				case <-time.After(time.Duration(own.IntN(400)) * time.Millisecond):
				}
			}
		})
	}
	if d.rand.IntN(3) == 0 {
		model, tokens := d.models[d.rand.IntN(len(d.models))], map[bool]int{false: 100, true: 3000}[atFullSize()] // 4 s or 2 minutes
		d.counts["long answer"]++
		clients.Go(func() { d.sendLong(people, model, tokens) })
	}
	for _, event := range events {
		model := d.models[d.rand.IntN(len(d.models))]
		size, script := []int{5, 40, 40, 300}[d.rand.IntN(4)], d.newKey()
		for range size {
			clients.Go(func() { d.send(script, model, map[bool]int{false: whole, true: batched}[size > 16]) })
		}
		time.Sleep(time.Duration(d.rand.IntN(1000)) * time.Millisecond)
		event(d)
		time.Sleep(2 * time.Second)
		d.progressed()
	}
	finish()
	for _, model := range d.models {
		d.send(people, model, 1)
	}
	return d.judge(before)
}

func (d *duel) report() apitype.ModelReport {
	var r struct{ Models apitype.ModelReport }
	harness.Must(d.t, d.api.call(d.ctx, http.MethodGet, "/v1/report", nil, &r))
	return r.Models
}

func (d *duel) judge(before apitype.ModelReport) (violations []string) {
	var good float64
	for _, o := range d.outcomes {
		killed := d.killedAt[o.model]
		d.addedWait = max(d.addedWait, d.judgedWait(o))
		d.counts["exempt: backlog sent again"] += min(o.retries, 1)
		switch {
		case o.theirs != nil:
			d.t.Fatalf("nginx failed, which would excuse gpupool: %v", o.theirs)
		case o.good():
			good++
		case o.ours == nil:
			d.t.Logf("late: TTFT %s, longest gap %s", o.tokens.First, o.tokens.LongestGap)
			d.counts["late"]++
		case o.tokens.Tokens > 0 && o.began.Before(killed[1]) && o.ended.After(killed[0]):
			d.counts["exempt: stream of a killed engine"]++
		default:
			violations = append(violations, fmt.Sprint("lost: ", o.ours))
		}
	}
	if atFullSize() && d.addedWait > maxAddedWait {
		violations = append(violations, fmt.Sprint("waited: ", d.addedWait, " longer than with nginx"))
	}
	d.counts["requests"] = len(d.outcomes)
	d.restart() // A request is counted after its response, and the count must outlive the server.
	after, sent := d.report(), float64(len(d.outcomes))
	judged := float64(after.Judged - before.Judged)
	d.reportError = 100 * math.Abs(float64(after.Good-before.Good)/judged-good/sent)
	if math.Abs(judged-sent) > 0.02*sent+1 || atFullSize() && d.reportError > 2 {
		violations = append(violations, fmt.Sprintf("report: %d of %g good; clients: %g of %g", after.Good-before.Good, judged, good, sent))
	}
	return violations
}
