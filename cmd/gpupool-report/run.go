package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
)

const issueForm = "https://github.com/gpupool/gpupool/issues/new?template=gpu-report.yml"

// stepGroup is the group of a report's results that are steps, as opposed to checks of the machine.
const stepGroup = "run"

// run is one execution of make report. Each stage fills in what the later ones need.
type run struct {
	gpupool string // the binary under test
	dir     string // keeps the downloads and logs
	file    string
	out     io.Writer

	began    time.Time
	report   doctor.Report
	version  string
	verdict  string                 // of the checks of the machine
	activity atomic.Pointer[string] // what is under way
	scratch  string                 // for the server's data; its path is short enough for Unix sockets
	visible  *string                // the caller's CUDA_VISIBLE_DEVICES, if that is set

	gpus       []nvidia.ProbedGPU // that it may use, the largest first
	vllm       string             // the engine's program; "" until it is installed
	python     string             // with which to install it
	ramMiB     int64              // free at the start
	candidates []publicModel      // best first
	model      publicModel
	modelDir   string
	fetched    atomic.Int64 // bytes of the model so far
	server     *server
	lists      []controlledList // with which answers are judged; nil until run-turns has its control
	asleepMiB  int64            // the RAM of a copy that has slept in RAM; 0 if none has
}

// stage is a part of the run. Its result has no level if it has recorded results of its own instead.
type stage struct {
	name, doing string
	run         func(context.Context) doctor.Result
	isNeeded    bool // nothing can follow unless it succeeds
}

func (r *run) stages() []stage {
	return []stage{
		{"setup-check", "checking the driver, Python and the disk", r.check, true},
		{"setup-install", "installing vLLM", r.install, true},
		{"setup-download", "downloading the model", r.download, true},
		{"setup-server", "starting a server", r.serve, true},
		{"doctor", "running doctor --run", r.runDoctor, false},
		{"run-copies", "starting two copies of the model on one GPU", r.startCopies, true},
		{"run-speed", "timing tokens", r.measureSpeed, false},
		{"run-turns", "having the copies take turns", r.takeTurns, false},
		{"run-headline", "serving many copies under the benchmark's load", r.runHeadline, false},
	}
}

// all runs the stages and writes the file. An error means that it could not be written.
func (r *run) all(ctx context.Context) (passed bool, _ error) {
	r.began = time.Now()
	lock, err := r.lockDir()
	if err != nil {
		return false, err
	}
	defer lock.Close()
	adoptOrphans()
	stopHeartbeat := r.startHeartbeat()
	stages := r.stages()
	blocker := ""
	for i, s := range stages {
		switch {
		case ctx.Err() == nil && blocker == "":
			r.progress(fmt.Sprintf("%d of %d: %s", i+1, len(stages), s.doing))
			if result := r.runStage(ctx, s); s.isNeeded && result.Level != doctor.OK {
				blocker = s.name
			}
		case i < len(stages)-2: // It is enough to say that the two main jobs were not tried.
		case ctx.Err() != nil:
			r.report.AddStep(s.name, notTested("the run was interrupted"))
		default:
			r.report.AddStep(s.name, notTested("the run ended at %s", blocker))
		}
	}
	r.progress("stopping everything that it has started")
	r.cleanUp(context.WithoutCancel(ctx))
	stopHeartbeat()
	if err := r.write(""); err != nil {
		return false, fmt.Errorf("cannot write the report: %w", err)
	}
	r.printSummary()
	return blocker == "" && ctx.Err() == nil && r.namesOf(hasFailed) == "", nil
}

func (r *run) runStage(ctx context.Context, s stage) doctor.Result {
	began := time.Now()
	result := s.run(ctx)
	switch {
	case result.Level == "":
		return result
	case ctx.Err() != nil && result.Level == doctor.Fail: // The interruption is the cause, not the machine.
		result = notTested("interrupted after %.0f s", time.Since(began).Seconds())
	case !result.SafeToExport:
		result.ExportedText += fmt.Sprintf(" (after %.0f s)", time.Since(began).Seconds())
	}
	r.report.AddStep(s.name, result)
	return result
}

// lockDir keeps a second run from installing into the same directory, and from overwriting the file.
func (r *run) lockDir() (*os.File, error) {
	if err := os.MkdirAll(r.dir, 0o750); err != nil {
		return nil, err
	}
	lock, err := os.Create(filepath.Join(r.dir, "lock"))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, errors.Join(fmt.Errorf("another run is using %s: wait for it to write %s", r.dir, r.file), lock.Close())
	}
	return lock, nil // Some network file systems have no locks.
}

func (r *run) say(format string, args ...any) {
	elapsed := int(time.Since(r.began).Seconds())
	fmt.Fprintf(r.out, "[%2d:%02d] %s\n", elapsed/60, elapsed%60, fmt.Sprintf(format, args...))
}

// progress announces an activity. It also writes the file, so that even a crash of the machine leaves one that names it.
func (r *run) progress(activity string) {
	r.activity.Store(&activity)
	r.say("%s", activity)
	_ = r.write("unfinished at \"" + activity + "\"; ") // The last write reports any error.
}

// startHeartbeat shows signs of life in whole lines, which a notebook or a log can follow.
func (r *run) startHeartbeat() (stop func()) {
	done := make(chan struct{})
	go func() {
		for tick := time.Tick(30 * time.Second); ; {
			select {
			case <-done:
				return
			case <-tick:
			}
			if bytes := r.fetched.Load(); bytes > 0 {
				r.say("  %.1f GB so far", float64(bytes)/1e9)
			} else {
				r.say("  still at %s", *r.activity.Load())
			}
		}
	}()
	return func() { done <- struct{}{} }
}

func (r *run) write(state string) error {
	report := r.report
	report.Verdict = state + r.describeSteps() + ". By the checks alone, " + r.verdict
	return fsutil.WriteFile(r.file, []byte(report.Export(r.version)), 0o644)
}

func hasFailed(x doctor.Result) bool { return x.Level == doctor.Fail }

func isUntested(x doctor.Result) bool { return strings.HasPrefix(x.Text, "not tested") }

func hasFinding(x doctor.Result) bool { return x.Level == doctor.Warn && !isUntested(x) }

// namesOf lists some of the steps.
func (r *run) namesOf(selected func(doctor.Result) bool) string {
	var names []string
	for _, x := range r.report.Results {
		if x.Group == stepGroup && selected(x) {
			names = append(names, x.Check)
		}
	}
	return strings.Join(names, ", ")
}

func (r *run) describeSteps() string {
	text := "no step failed"
	if names := r.namesOf(hasFailed); names != "" {
		text = "failed: " + names
	}
	if names := r.namesOf(hasFinding); names != "" {
		text += "; findings in: " + names
	}
	if names := r.namesOf(isUntested); names != "" {
		text += "; not tested: " + names
	}
	return text
}

func (r *run) printSummary() {
	steps := doctor.Report{Figures: r.report.Figures, Verdict: r.describeSteps()}
	for _, x := range r.report.Results {
		if x.Group == stepGroup {
			steps.AddStep(x.Check, x)
		}
	}
	fmt.Fprintln(r.out)
	steps.Write(r.out, false, func(_ doctor.Level, text string) string { return text })
	fmt.Fprintf(r.out, "\nDownloads and logs are in %s, which you can delete. Nothing was sent anywhere.\n", r.dir)
	fmt.Fprintf(r.out, "The report is %s\nIt has no host names, user names or paths. Please attach it to an issue, also if all went well:\n  %s\n",
		r.file, issueForm)
}

// said is a result whose text names no user, host or path.
func said(level doctor.Level, format string, args ...any) doctor.Result {
	return doctor.Result{Level: level, Text: fmt.Sprintf(format, args...), SafeToExport: true}
}

func notTested(format string, args ...any) doctor.Result {
	return said(doctor.Warn, "not tested: "+format, args...)
}

// refusal stops the run before it begins. Only the screen shows the remedies.
func refusal(text string, remedies ...string) doctor.Result {
	result := said(doctor.Fail, "%s", text)
	result.Fix = remedies
	return result
}

// failure shows an error on the screen, and only its kind in the file.
func failure(what string, err error) doctor.Result {
	return doctor.Result{
		Level:        doctor.Fail,
		Text:         fmt.Sprintf("%s failed: %s", what, strings.Join(strings.Fields(err.Error()), " ")),
		ExportedText: fmt.Sprintf("%s failed: %s", what, doctor.ErrorKind(err.Error())),
	}
}
