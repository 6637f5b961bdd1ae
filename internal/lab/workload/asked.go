package workload

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/input"
)

// Ask is a request to a language model.
type Ask struct {
	At     time.Duration
	Model  int
	Prompt int // tokens
	Answer int // tokens

	Session uint64 // its prompt continues the last request of this conversation; 0 means none
	Shared  int    // leading tokens that all requests of its model have in common
	Next    *Ask   // what its client sends after the answer; the At of that counts from then
}

// Asked is what language models are asked, in order of time.
type Asked struct {
	Models   int
	Requests []Ask
	How      string // where it is from, and what of it is made up
}

// AskedOptions say what to draw.
type AskedOptions struct {
	Models int
	Rate   float64 // requests a second for each model, on average
	Length time.Duration
	Seed   uint64
}

// Tokens of prompts and answers at each twentieth, as in the workloads of Aegaeon's artifact at 0.1
// requests a second (Apache-2.0; 16,702 requests). The last is at 99.9 %.
var (
	promptTokens = []float64{1, 8, 14, 24, 53, 118, 189, 288, 368, 451, 543, 660, 756, 836, 962, 1061, 1216, 1326, 1506, 1704, 2600}
	answerTokens = []float64{16, 28, 50, 78, 108, 130, 158, 183, 212, 239, 267, 290, 311, 339, 373, 410, 451, 503, 577, 767, 1309}
)

func atQuantile(rng *rand.Rand, values []float64) int {
	x := rng.Float64() * float64(len(values)-1)
	i := int(x)
	return max(1, int(values[i]+(x-float64(i))*(values[i+1]-values[i])))
}

// Tokens draws the length of a prompt and of its answer.
func Tokens(rng *rand.Rand) (prompt, answer int) {
	return atQuantile(rng, promptTokens), atQuantile(rng, answerTokens)
}

// DrawAsked draws requests whose popularity is that of the base models of genai2026 and whose bursts are
// those of ServeGen's clients, as Market does. What the folder lacks comes from formulas fitted to the
// same data; with "" all does.
func DrawAsked(dir string, o AskedOptions) (*Asked, error) {
	if o.Models < 1 || o.Models > maxModels || o.Rate <= 0 || float64(o.Models)*o.Rate*o.Length.Seconds() > maxRequests {
		return nil, fmt.Errorf("%d models that are asked %g times a second for %s: expected 1 to %d models and at most %d requests", o.Models, o.Rate, o.Length, maxModels, maxRequests)
	}
	s, from := fitted(o.Seed), []string{"popularity by formula", "bursts by formula"}
	if dir != "" {
		counts, err := parseFile(filepath.Join(dir, filepath.FromSlash(popularityFile)), func(_ string, r io.Reader) ([]float64, error) {
			return readPopularity(popularityFile, r)
		})
		if err == nil {
			s.counts, s.zipf, from[0] = counts, fitZipf(counts), "measured popularity (genai2026)"
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		name := filepath.Join(dir, filepath.FromSlash(clientsFile))
		if _, err := os.Stat(name); err == nil {
			if s.clients, err = readClients(name); err != nil {
				return nil, err
			}
			from[1] = "measured bursts (ServeGen)"
		}
	}
	shares, how := s.popularity(o.Models)
	out := &Asked{Models: o.Models, How: fmt.Sprintf("%s, %s; shares %s; tokens as in Aegaeon's workloads", from[0], from[1], how)}
	total := o.Rate * float64(o.Models) * o.Length.Seconds()
	for i, share := range shares {
		rng := rand.New(rand.NewPCG(o.Seed, 0xa5ced<<32|uint64(i)))
		c := s.clients[min(i*len(s.clients)/o.Models, len(s.clients)-1)].anyDay(rng, o.Length)
		for _, at := range c.arrivals(rng, int(total*share+rng.Float64()), o.Length) {
			prompt, answer := Tokens(rng)
			out.Requests = append(out.Requests, Ask{At: at, Model: i, Prompt: prompt, Answer: answer})
		}
	}
	out.sort()
	return out, nil
}

func (a *Asked) sort() {
	slices.SortStableFunc(a.Requests, func(x, y Ask) int { return cmp.Compare(x.At, y.At) })
}

// askedColumns are the time, model, prompt and answer of a request, in each format that ReadAsked knows.
var askedColumns = [][4]string{
	{"request_time", "model_name", "input_length", "output_length"}, // Aegaeon's workloads
	{"timestamp", "", "contexttokens", "generatedtokens"},           // Azure: one model
	{"gmt_create", "checkpoint_model_version_id", "", ""},           // genai2026: lengths are drawn
}

// ReadAsked reads requests from a CSV file of Aegaeon's workloads, Azure's traces or genai2026.
func ReadAsked(file string, seed uint64) (*Asked, error) {
	return parseFile(file, func(path string, r io.Reader) (*Asked, error) {
		return newTable(path, r, input.TableOptions{}).anyAsked(rand.New(rand.NewPCG(seed, 0x7ead)))
	})
}

// anyAsked reads requests in the format that the header tells.
func (t *table) anyAsked(rng *rand.Rand) (*Asked, error) {
	if t.err != nil {
		return nil, t.err
	}
	known := slices.IndexFunc(askedColumns, func(c [4]string) bool {
		return !slices.ContainsFunc(c[:], func(name string) bool { return name != "" && !t.Has(name) })
	})
	if known < 0 {
		return nil, t.HeaderError("expected the columns of one of %q", askedColumns)
	}
	return t.asked(askedColumns[known], rng)
}

func (t *table) asked(columns [4]string, rng *rand.Rand) (*Asked, error) {
	out, models := &Asked{How: "requests as recorded in " + t.path}, map[string]int{}
	if columns[2] == "" {
		out.How += "; tokens as in Aegaeon's workloads"
	}
	err := t.eachRow(func() {
		at, err := clock(t.Text(columns[0]))
		if err != nil {
			t.reject("%s: expected a time such as 2026-11-16 18:15:46.68 or 18:15:46.68, got %q", columns[0], t.Text(columns[0]))
		}
		name := t.Text(columns[1])
		if columns[1] != "" && name == "" {
			return // a request that names no model
		}
		if _, ok := models[name]; !ok {
			models[name] = len(models)
		}
		prompt, answer := Tokens(rng)
		if columns[2] != "" {
			prompt, answer = max(1, int(t.count(columns[2], maxTokens))), max(1, int(t.count(columns[3], maxTokens)))
		}
		if len(out.Requests) == maxRequests {
			t.reject("expected at most %d requests", maxRequests)
		}
		out.Requests = append(out.Requests, Ask{At: at, Model: models[name], Prompt: prompt, Answer: answer})
	})
	if err == nil && len(out.Requests) == 0 {
		err = &Error{Path: t.path, Msg: "it holds no request that names a model"}
	}
	if err != nil {
		return nil, err
	}
	out.Models = len(models)
	out.sort()
	first := out.Requests[0].At
	for i := range out.Requests {
		out.Requests[i].At -= first
	}
	return out, nil
}

// maxTokens is more than any model reads or writes at a time.
const maxTokens = 10_000_000

// clock reads a time, with or without its day, as the time since some midnight.
func clock(s string) (time.Duration, error) {
	if at, err := time.Parse(time.TimeOnly, s); err == nil {
		return at.Sub(at.Truncate(24 * time.Hour)), nil
	}
	at, err := input.ParseTime(s, time.UTC)
	since := at.Sub(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC))
	if err == nil && since.Abs() > maxSeconds*time.Second {
		err = errors.New("it is too far away")
	}
	return since, err
}
