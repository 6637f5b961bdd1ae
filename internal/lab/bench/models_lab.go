package bench

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

const labNote = "lab: for four weeks, six users submit bursts of jobs from Microsoft's Philly trace (CC BY 4.0) at 65 % load. Assumed: " +
	"no job needs more than half of the server, half of the bursts checkpoint, and one 8B model has 20 chats of five turns each workday. " +
	"The split reserves a whole H100 for that model, which jobs never get. Good requests and delays are means of eight seeds"

// ModelsJobs compares one pool for jobs and models with a split by hand.
type ModelsJobs struct {
	Refused        int     `json:"refused"`
	JobDelayS      float64 `json:"job_delay_s"` // mean time from submission to end, less the run time
	SplitJobDelayS float64 `json:"split_job_delay_s"`
}

func (o *ModelsOptions) labRunner(gpus int) modelsRunner {
	name := fmt.Sprint("lab-", gpus)
	return modelsRunner{name, func() ([]ModelsScenario, []string, error) {
		const seeds = 8
		x, good := ModelsScenario{ModelsJobs: &ModelsJobs{}, Baselines: map[string]ModelsRun{}, TargetGoodput: 0.97}, &ModelsGoodput{}
		for i := range uint64(seeds) {
			traffic, score, delay, splitDelay := serving.LabMonth(o.Seed+i, gpus)
			x.ModelsRun = modelsRun(name, traffic, gpus, score)
			good.Good += score.ClientSLO.Good / seeds
			x.Refused += score.Failed
			x.JobDelayS += delay.Seconds() / seeds
			x.SplitJobDelayS += splitDelay.Seconds() / seeds
		}
		x.ModelsGoodput = good
		x.Failed = x.Refused
		x.Saving = 0 // The pool and the split have the same GPUs.
		return []ModelsScenario{x}, []string{labNote}, nil
	}}
}

func (r *ModelsResult) labSection() htmlreport.Section {
	s := htmlreport.Section{Title: "Jobs and models in one pool", Head: []string{"scenario", "good requests", "refused", "mean job delay", "if split by hand"}}
	for _, x := range r.Scenarios {
		if x.ModelsJobs != nil {
			s.AddTextRow(x.Name, htmlreport.Percent(x.Good), fmt.Sprint(x.Refused),
				fmt.Sprintf("%.1f h", x.JobDelayS/3600), fmt.Sprintf("%.1f h", x.SplitJobDelayS/3600))
		}
	}
	return s
}
