package bench

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

const selectorNote = "selector: two days of assumed chat, from the first request. In selector-4090, vLLM serves six models on one RTX 4090, " +
	"and half of the conversations accept three of them. In selector-rivals, llama.cpp serves two models that do not fit on an L40S together; " +
	"99 % of the conversations prefer the larger, and the others name the smaller. " +
	"The remote scenarios are office-forty on one and two GPUs, with a remote behind each model that begins in 1 s and never fails. " +
	"Every rule runs on gpupool's scheduler: first_choice is an alias, and llama_swap is its strategy warm, or spillover with a remote. " +
	"No engine fails. Figures are means of the seeds"

func selectorRules() []string {
	return []string{serving.RuleGpupool, serving.RuleFirstChoice, serving.RuleWarm}
}

func (o *ModelsOptions) selectorRunner(s serving.SelectorScenario) modelsRunner {
	return modelsRunner{s.Name, func() (_ []ModelsScenario, notes []string, err error) {
		x := ModelsScenario{ModelsRun: ModelsRun{Name: s.Name, GPUs: s.GPUs()}, Baselines: map[string]ModelsRun{}, SelectorRules: map[string]serving.SelectorScore{}}
		for _, rule := range selectorRules() {
			if x.SelectorRules[rule], err = s.Mean(rule, o.Seed, o.Seeds); err != nil {
				return nil, nil, err
			}
		}
		return []ModelsScenario{x}, []string{selectorNote}, nil
	}}
}

func (r *ModelsResult) selectorSection() htmlreport.Section {
	s := htmlreport.Section{
		Title: "Requests to selectors, and those of direct callers",
		Head: []string{"scenario", "rule", "mean TTFT", "good", "preferred model", "model changes", "tokens out",
			"direct: mean TTFT", "direct: good", "failed", "swaps"},
	}
	for _, x := range r.Scenarios {
		if x.SelectorRules == nil {
			continue
		}
		name, percent := x.Name, htmlreport.Percent
		for _, rule := range selectorRules() {
			y := x.SelectorRules[rule]
			s.AddTextRow(name, rule, fmt.Sprintf("%.1f s", y.Selected.MeanTTFTS), percent(y.Selected.Good), percent(y.Preferred), percent(y.ModelChanges),
				percent(y.TokensOut), fmt.Sprintf("%.1f s", y.Direct.MeanTTFTS), percent(y.Direct.Good), fmt.Sprintf("%.1f", y.Selected.Failed+y.Direct.Failed), fmt.Sprintf("%.0f", y.Swaps))
			name = ""
		}
	}
	return s
}
