package workload

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestReadRequestLog(t *testing.T) {
	for _, x := range []struct {
		name, text string
		want       []LLMRequest // Prompt 0 = drawn
		models     int
		err        string
	}{
		{"aegaeon", "Request Time,Model Name,Input Length,Output Length\n00:00:01.500,b,3,4\n00:00:01.000,a,1,2\n",
			[]LLMRequest{{Model: 1, Prompt: 1, Output: 2}, {At: 500 * time.Millisecond, Prompt: 3, Output: 4}}, 2, ""},
		{"azure", "TIMESTAMP,ContextTokens,GeneratedTokens\n2023-11-16 23:59:59.5000000,5,6\n2023-11-17 00:00:00.5000000,7,0\n",
			[]LLMRequest{{At: 0, Model: 0, Prompt: 5, Output: 6}, {At: time.Second, Model: 0, Prompt: 7, Output: 1}}, 1, ""},
		{"genai", "gmt_create,predict_type,checkpoint_model_version_id\n2024-11-15 16:57:50,X,M1\n2024-11-15 16:57:51,X,\n2024-11-15 16:57:52,X,M2\n",
			[]LLMRequest{{At: 0, Model: 0, Prompt: 0, Output: 0}, {At: 2 * time.Second, Model: 1, Prompt: 0, Output: 0}}, 2, ""},
		{"columns", "a,b\n1,2\n", nil, 0, `column "time" is missing`},
		{"time", "gmt_create,checkpoint_model_version_id\nnoon,M1\n", nil, 0, `got "noon"`},
		{"tokens", "timestamp,contexttokens,generatedtokens\n18:00:00,-1,2\n", nil, 0, "expected a number"},
		{"nothing", "gmt_create,checkpoint_model_version_id\n", nil, 0, "no request"},
	} {
		t.Run(x.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "asked.csv")
			if err := os.WriteFile(file, []byte(x.text), 0o600); err != nil {
				t.Fatal(err)
			}
			got, err := ReadRequestLog(file, 1)
			if x.err != "" {
				if err == nil || !strings.Contains(err.Error(), x.err) {
					t.Errorf("got %v, expected an error with %q", err, x.err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			for i := range got.Requests {
				if r := &got.Requests[i]; x.want[i].Prompt == 0 && r.Prompt > 0 && r.Output > 0 {
					r.Prompt = 0
					r.Output = 0
				}
			}
			if !slices.Equal(got.Requests, x.want) || got.Models != x.models {
				t.Errorf("got %+v, expected %+v", got, x.want)
			}
		})
	}
}

func TestBundledRequestLog(t *testing.T) {
	got, err := ReadRequestLog("../../../testdata/traces/aegaeon/synth-16-0.1-1.0-1.0.csv", 1)
	if err != nil || got.Models != 16 || len(got.Requests) != 156 {
		t.Errorf("got %+v, %v", got, err)
	}
}

// The log has the requested rate and skewed popularity, and is deterministic.
func TestGenerateRequestLog(t *testing.T) {
	o := RequestLogOptions{Models: 50, Rate: 0.05, Length: time.Hour, Seed: 3}
	got, err := GenerateRequestLog("", o)
	if err != nil {
		t.Fatal(err)
	}
	counts := make([]int, o.Models)
	for _, r := range got.Requests {
		counts[r.Model]++
	}
	if n := len(got.Requests); n < 8900 || n > 9100 || counts[0] < 10*counts[40] {
		t.Errorf("%d requests, of each model %v; expected about 9,000", n, counts)
	}
	if again, _ := GenerateRequestLog("", o); !slices.Equal(again.Requests, got.Requests) {
		t.Error("the same seed gave different requests")
	}
	if _, err := GenerateRequestLog("", RequestLogOptions{Models: 1}); err == nil {
		t.Error("a rate of 0 was accepted")
	}
}

// The quantile tables reproduce the means of the original data.
func TestTokens(t *testing.T) {
	rng, prompts, answers := rand.New(rand.NewPCG(1, 2)), 0, 0
	for range 100_000 {
		p, a := Tokens(rng)
		prompts += p
		answers += a
	}
	if p, a := prompts/100_000, answers/100_000; p < 640 || p > 730 || a < 285 || a > 315 {
		t.Errorf("means of %d and %d tokens, expected about 685 and 298", p, a)
	}
}

func FuzzRequestLog(f *testing.F) {
	f.Add("request time,model name,input length,output length\n00:00:00.054,m,1514,380\n")
	f.Add("timestamp,contexttokens,generatedtokens\n0001-01-01 00:00:00,1e7,\n9999-01-01 00:00:00,1,1\n")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := readRequests("f.csv", strings.NewReader(text), seededRand())
		if err != nil {
			return
		}
		for i, r := range got.Requests {
			if r.At < 0 || i > 0 && r.At < got.Requests[i-1].At || r.Model < 0 || r.Model >= got.Models || r.Prompt < 1 || r.Output < 1 {
				t.Fatalf("invalid request %+v was accepted", r)
			}
		}
	})
}
