package web_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const markupName = `<img src=x onerror='alert("1")'>`

// fortyModels returns the API's answers, by path, for 40 models that swap on the pool's GPUs.
func fortyModels(p *pool) []byte {
	gpus, err := client.All(p.admin.GPUs(p.t.Context(), client.GPUQuery{}))
	ok(p.t, err)
	report, err := p.admin.Report(p.t.Context(), client.ReportQuery{By: "day"})
	ok(p.t, err)
	report.Rows = []apitype.ReportRow{} // The one answer stands for every grouping.
	report.Models = &apitype.ModelReport{ModelSavings: apitype.ModelSavings{HeldHours: 5, StaticHours: 14, DedicatedHours: 40, Judged: 100, Good: 97}}
	var list apitype.ModelList
	activity := apitype.ModelActivity{Now: time.Now(), Total: apitype.RequestSummary{Requests: 40, Judged: 40, TTFTP50S: 11.5, TTFTP95S: 11.5}}
	for i := range 40 {
		name := fmt.Sprintf("example/a-model-with-a-long-name-%d", i)
		if i == 0 {
			name = markupName
		}
		list.Data = append(list.Data, apitype.Model{ID: name, State: "asleep", Copies: []apitype.ModelCopy{}, Cache: &apitype.ModelCache{KVUse: 0.42},
			Usage: []apitype.ModelUsage{{Requests: 8, Judged: 8, Good: 7}}})
		at, on := activity.Now.Add(-time.Duration(30+7*i)*time.Second), []string{gpus[i%len(gpus)].ID}
		awake := at.Add(2 * time.Second)
		activity.Spans = append(activity.Spans, apitype.ModelSpan{Model: name, State: "waking", Devices: on, From: at, To: awake},
			apitype.ModelSpan{Model: name, State: "awake", Devices: on, From: awake, To: awake.Add(time.Duration(28+2*i) * time.Second)})
		activity.Requests = append(activity.Requests, apitype.ModelRequest{At: at, Model: name, Tenant: "ann", KeyName: name, Status: "ok", Verdict: "bad",
			QueueS: 9, WakeS: 2, TTFTS: 11.5, PausedS: 3, TotalS: float64(20 + i)})
		report.Models.Days = append(report.Models.Days, apitype.ModelSavings{Day: activity.Now.AddDate(0, 0, i-40).Format(time.DateOnly),
			Hours: 1, HeldHours: float64(1 + i/9), StaticHours: float64(1 + i/3), DedicatedHours: float64(1 + i)})
	}
	list.Data[1].Kind = apitype.KindEmbedding
	answers, err := json.Marshal(map[string]any{
		"/v1/models": list, "/v1/model-activity": activity, "/v1/report": report,
		"/v1/models/embed":         apitype.Model{ID: "embed", Kind: "embedding", State: "awake", Copies: []apitype.ModelCopy{}},
		"/v1/models/embed/running": map[string]any{"items": []apitype.RunningRequest{{Key: "k", Tenant: "ann", Prompt: 20}}},
	})
	ok(p.t, err)
	return answers
}

func TestModelTimeline(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x5xH100-80GB", "")
	for _, s := range []screen{desktop, {phone.width, 1800, "dark"}} {
		b := open(t, p, s, p.token, "/tasks?state=queued")
		b.sees("The queue is empty")
		b.exec(fmt.Sprintf(`const real = fetch, answers = %s; window.fetch = async (url, options) => {
			const answer = answers[url.split('?')[0]]
			if (url.includes('search=onerror')) return Response.json({...answer, requests: answer.requests.slice(0, 1)})
			return answer ? Response.json(answer) : real(url, options)
		}`, fortyModels(p)))
		check := func(name string, texts ...string) {
			for _, text := range texts {
				b.sees(text)
			}
			b.screenshot(name + "-" + s.theme)
			b.fits(name)
			b.accessible(name)
		}
		b.visit("/models")
		check("forty", "GPU 4", markupName, "87.5 %", "42 %", "11.5 s / 11.5 s", "queue 9.0 s", "prefill 500 ms")
		b.visit("/keys")
		check("example", p.url+"/v1/chat/completions", `onerror='\''alert(\"1\")'\''>`)
		choose := func(label string) {
			b.exec(fmt.Sprintf(`{ const s = document.querySelector('[aria-label^=%s]'); s.selectedIndex = 1; s.dispatchEvent(new Event('change')) }`, label))
		}
		choose("Model")
		b.sees(p.url + "/v1/embeddings")
		choose("Language")
		b.sees("client.embeddings.create")
		b.visit("/models?model=embed")
		b.sees(p.url + "/v1/embeddings")
		b.sees("20 / –")
		b.visit("/models?q=onerror")
		b.until("document.querySelectorAll('.phases').length === 1 && document.querySelectorAll('.swaplane .swap:not(.faded)').length === 2 && !document.querySelector('main img')")
		b.visit("/usage")
		b.until("document.querySelector('.plot .line')?.getAttribute('d').split('L').length === 80")
		check("model-savings", "88 %", "64 %", "97 %")
		b.checkConsole()
	}
}
