package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/lab/published"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func drawPods(t *rapid.T, least int) []published.Task {
	return rapid.SliceOfN(rapid.Custom(func(t *rapid.T) published.Task {
		x := published.Task{CPUMilli: rapid.Int64Range(0, 8000).Draw(t, "cpu"), MemMiB: rapid.Int64Range(0, 4096).Draw(t, "mem"),
			GPUs: rapid.IntRange(0, 4).Draw(t, "gpus")}
		if x.GPUs > 0 {
			x.Milli = milliGPU
			x.Models = rapid.SampledFrom([][]string{nil, nil, {"T4"}, {"V100", "T4", "V100"}, {"A10"}}).Draw(t, "models")
		}
		if x.GPUs == 1 {
			x.Milli = rapid.IntRange(100, milliGPU).Draw(t, "milli")
		}
		return x
	}), least, 30).Draw(t, "pods")
}

// count is how often each pod occurs.
func count(pods []published.Task) map[string]int {
	out := map[string]int{}
	for i := range pods {
		out[fmt.Sprintf("%+v", pods[i])]++
	}
	return out
}

func demand(pods []published.Task) (asked, most int) {
	for i := range pods {
		asked += pods[i].TotalMilli()
		most = max(most, pods[i].TotalMilli())
	}
	return asked, most
}

func TestArrivals(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pods := drawPods(t, 1)
		all, largest := demand(pods)
		if all == 0 {
			t.Skip("workloads without GPU requests are rejected earlier")
		}
		gpus, seed := rapid.IntRange(1, 64).Draw(t, "gpus"), rapid.Uint64().Draw(t, "seed")
		got := arrivals(pods, gpus, rand.New(rand.NewPCG(seed, 0)))
		asked, _ := demand(got)
		if asked*10 > gpus*13000 {
			t.Fatalf("asks for %d thousandths of %d GPUs: more than 1.3 times", asked, gpus)
		}
		if asked*10 <= gpus*13000-largest*10 {
			t.Fatalf("asks for %d thousandths of %d GPUs: there was room for one more of %d", asked, gpus, largest)
		}
		have := count(pods)
		if len(got) >= len(pods) && all*10 <= gpus*13000 && !maps.Equal(count(got[:len(pods)]), have) {
			t.Fatal("a pod was resampled before every pod appeared once")
		}
		for pod, n := range count(got) {
			if have[pod] == 0 || all*10 > gpus*13000 && n > have[pod] {
				t.Fatalf("%s comes %d times, of %d in the list", pod, n, have[pod])
			}
		}
		if again := arrivals(pods, gpus, rand.New(rand.NewPCG(seed, 0))); !reflect.DeepEqual(got, again) {
			t.Fatal("the same seed gave different arrivals")
		}
	})
	pods := make([]published.Task, 50)
	for i := range pods {
		pods[i] = published.Task{GPUs: 1, Milli: i + 1}
	}
	a := arrivals(pods, 10, rand.New(rand.NewPCG(1, 0)))
	b := arrivals(pods, 10, rand.New(rand.NewPCG(2, 0)))
	if reflect.DeepEqual(a, b) {
		t.Error("different seeds gave the same arrivals")
	}
}

// TestPackingLegal checks the cluster's invariants and recounts its allocation after random placements.
func TestPackingLegal(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		hosts := []published.Host{{CPUMilli: 16_000, MemMiB: 8192, GPUs: 4, Model: "T4"}, {CPUMilli: 4000, MemMiB: 8192, GPUs: 2, Model: "V100"}, {CPUMilli: 64_000, MemMiB: 8192, GPUs: 8, Model: "G2"}}
		c, err := newPackingCluster(hosts, rapid.Permutation([]int{0, 1, 2}).Draw(t, "order"))
		if err != nil {
			t.Fatal(err)
		}
		pods := drawPods(t, 0)
		for _, pod := range pods {
			c.Place(pod)
		}
		if err := c.Check(); err != nil {
			t.Fatal(err)
		}
		held := map[int]int{} // by task
		for _, g := range c.GPUs {
			for _, h := range g.Allocations {
				i := int(h.Task) - 1
				if want := pods[i].Models; len(want) > 0 && !slices.Contains(want, g.Model) {
					t.Fatalf("pod %+v was placed on a %s", pods[i], g.Model)
				}
				held[i] += h.Slice.Milli
			}
		}
		sum := 0
		for i, milli := range held {
			if milli != pods[i].TotalMilli() {
				t.Fatalf("pod %+v got %d thousandths", pods[i], milli)
			}
			sum += milli
		}
		if sum != int(c.Allocated()) {
			t.Fatalf("%d thousandths are allocated, counted %d", int(c.Allocated()), sum)
		}
	})
}

// TestNoSharingLimit puts more tasks on a GPU than a pool lets share one by default.
func TestNoSharingLimit(t *testing.T) {
	c, err := newPackingCluster([]published.Host{{CPUMilli: 1000, GPUs: 1, Model: "T4"}}, []int{0})
	if err != nil {
		t.Fatal(err)
	}
	for range 101 {
		c.Place(published.Task{GPUs: 1, Milli: 10})
	}
	if c.Allocated() != 1000 {
		t.Errorf("after 100 tasks of 0.01 GPU: %d thousandths are allocated, want 1000", c.Allocated())
	}
}

const (
	nodesCSV = "sn,cpu_milli,memory_mib,gpu,model\na,64000,262144,2,T4\nb,32000,1024,0,\nc,64000,262144,2,V100\n"
	podsCSV  = "cpu_milli,memory_mib,num_gpu,gpu_milli\n1000,10,1,500\n1000,10,0,0\n"
)

// writeOpenbDir writes an openb directory. Keys other than "node" and "published" name pod lists.
func writeOpenbDir(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		file := map[string]string{"node": "openb_node_list_gpu_node.csv", "published": "published.csv"}[name]
		if err := os.WriteFile(filepath.Join(dir, cmp.Or(file, "openb_pod_list_"+name+".csv")), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestReadPacking(t *testing.T) {
	dir := writeOpenbDir(t, map[string]string{
		"node": nodesCSV, "old": podsCSV,
		"new":       "\xef\xbb\xbfname,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos\np,1,2,1,460,V100M16|V100M32,LS\nq,,,,,,\nr,1,2,8,,,BE\n",
		"published": "workload,policy,seeds,allocation_percent_mean,allocation_percent_sd\nnew,FGD,10,95.5,0.1\nother,FGD,10,1,1\n",
	})
	if names := PackingWorkloads(dir); !slices.Equal(names, []string{"new", "old"}) {
		t.Errorf("workloads: got %q", names)
	}
	in, err := readPacking(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	want := &packingInput{
		hosts: []published.Host{{CPUMilli: 64_000, MemMiB: 262_144, GPUs: 2, Model: "T4"}, {CPUMilli: 64_000, MemMiB: 262_144, GPUs: 2, Model: "V100"}},
		workloads: []packingWorkload{
			{"new", []published.Task{{CPUMilli: 1, MemMiB: 2, GPUs: 1, Milli: 460, Models: []string{"V100-16GB", "V100-32GB"}}, {}, {CPUMilli: 1, MemMiB: 2, GPUs: 8, Milli: 1000}}, map[string]float64{"FGD": 95.5}},
			{"old", []published.Task{{CPUMilli: 1000, MemMiB: 10, GPUs: 1, Milli: 500}, {CPUMilli: 1000, MemMiB: 10}}, nil},
		},
	}
	if !reflect.DeepEqual(in, want) {
		t.Errorf("got %+v, want %+v", in, want)
	}
	if in, err = readPacking(dir, []string{"old"}); err != nil || len(in.workloads) != 1 || in.workloads[0].name != "old" {
		t.Errorf("only old: got %+v, %v", in, err)
	}
}

func TestReadPackingErrors(t *testing.T) {
	const head = "cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n"
	for _, x := range []struct{ file, text, want string }{
		{"p", head + "1,1,1,1001,\n", "p.csv:2: gpu_milli: expected a number from 0 to 1000, got \"1001\""},
		{"p", head + "1,1,65,1000,\n", "p.csv:2: num_gpu: expected a number from 0 to 64"},
		{"p", head, "p.csv: its 0 pods request 0.000 GPUs: too little"},
		{"p", head + "1,1,0,0,\n", "p.csv: its 1 pods request 0.000 GPUs: too little"},
		{"p", "cpu_milli,memory_mib,num_gpu\n", `p.csv:1: column "gpu_milli" is missing`},
		{"node", "sn,cpu_milli,memory_mib,gpu,model\na,1,1,0,\n", "no host has a GPU"},
		{"published", "workload,policy\n", `published.csv:1: column "allocation_percent_mean" is missing`},
		{"published", "workload,policy,allocation_percent_mean\np,FGD,101\n", "published.csv:2: allocation_percent_mean: expected a number from 0 to 100"},
	} {
		files := map[string]string{"node": nodesCSV, "pods": podsCSV}
		files[x.file] = x.text
		if _, err := readPacking(writeOpenbDir(t, files), nil); err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%s with %q: got %v, want %s", x.file, x.text, err, x.want)
		}
	}
	if _, err := readPacking(writeOpenbDir(t, map[string]string{"node": nodesCSV}), nil); err == nil || !strings.Contains(err.Error(), "no pod list") {
		t.Errorf("no pod list: got %v", err)
	}
	if _, err := readPacking(filepath.Join(t.TempDir(), "none"), nil); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("missing directory: got %v", err)
	}
}

// FuzzPodList checks that the baselines and gpupool accept every pod that the reader accepts.
func FuzzPodList(f *testing.F) {
	f.Add(podsCSV)
	f.Add("name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos\np,1,2,1,460,V100M16|V100M32,LS\n\"q\",,,,,,\n")
	f.Add("\xef\xbb\xbfcpu_milli,memory_mib,num_gpu,gpu_milli\r\n1,1,8,\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		in, err := readPacking(writeOpenbDir(t, map[string]string{"node": nodesCSV, "pods": text}), nil)
		if err != nil {
			return
		}
		pods := in.workloads[0].pods
		if _, err := published.New(published.FGD, in.hosts, pods, rand.New(rand.NewPCG(1, 0))); err != nil {
			t.Errorf("accepted input that the published policies reject: %v", err)
		}
		for i := range pods {
			if err := requestOf(&pods[i]).Validate(); err != nil {
				t.Errorf("accepted an invalid request: %v", err)
			}
		}
	})
}

// manyPods is a workload on which seeds and rules differ.
func manyPods() string {
	var b strings.Builder
	b.WriteString("cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n")
	for i := range 60 {
		fmt.Fprintf(&b, "%d,1024,1,%d,%s\n", 500*(i%7), 100+37*(i%19), []string{"", "T4", "V100|T4"}[i%3])
	}
	return b.String()
}

func TestPackingDeterministic(t *testing.T) {
	var nodes strings.Builder
	nodes.WriteString("sn,cpu_milli,memory_mib,gpu,model\n")
	for i := range 12 {
		fmt.Fprintf(&nodes, "n%d,%d,65536,%d,%s\n", i, 8000+4000*(i%3), 1+i%4, []string{"T4", "V100", "G2"}[i%3])
	}
	o := PackingOptions{Trace: writeOpenbDir(t, map[string]string{"node": nodes.String(), "a": manyPods(), "b": manyPods()}), Seeds: 5, Rules: []string{"all"}}
	var want *PackingResult
	for _, workers := range []int{1, 3, 16} {
		setWorkers(t, workers)
		reported, total := 0, 0
		o.Progress = func(done, all int) {
			if done != reported+1 {
				t.Errorf("progress went from %d to %d", reported, done)
			}
			reported, total = done, all
		}
		r, err := Packing(context.Background(), o)
		if err != nil {
			t.Fatal(err)
		}
		if reported != total || total != 2*(5+baselineSeeds*6) {
			t.Errorf("progress ended at %d of %d", reported, total)
		}
		r.WallS = 0
		if want == nil {
			want = r
		}
		if !reflect.DeepEqual(r, want) {
			t.Errorf("%d workers: got %+v, with one %+v", workers, r, want)
		}
	}
	if a, b := want.Workloads[0], want.Workloads[1]; !slices.Equal(a.GpupoolSeeds, b.GpupoolSeeds) || a.GpupoolSD == 0 {
		t.Errorf("identical workloads: got %+v and %+v, want equal results that vary by seed", a, b)
	}
	for _, w := range want.Workloads {
		if w.UpperBound+1e-9 < w.Gpupool || len(w.Baselines) != 6 || w.Gpupool < 50 {
			t.Errorf("%s: got %+v", w.Name, w)
		}
	}
}

func TestPackingNames(t *testing.T) {
	dir := writeOpenbDir(t, map[string]string{"node": nodesCSV, "a": podsCSV, "b": podsCSV})
	for _, x := range []struct {
		o    PackingOptions
		want string
	}{
		{PackingOptions{Trace: dir, Seeds: 1, Workloads: []string{"a", "c"}}, `workload "c" is not known: there are a, b`},
		{PackingOptions{Trace: dir, Seeds: 1, Rules: []string{"fgd", "best"}}, `rule "best" is not known: there are random, dot-product,`},
		{PackingOptions{Trace: dir, Seeds: 1, Rules: []string{"fgd", "all"}}, `rule "all" is not known: there are random`},
	} {
		_, err := Packing(context.Background(), x.o)
		if _, ok := errors.AsType[*OptionError](err); !ok || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%+v: got %v, want %s", x.o, err, x.want)
		}
	}
	if _, err := Packing(context.Background(), PackingOptions{Trace: dir}); err == nil || !strings.Contains(err.Error(), "0 seeds") {
		t.Errorf("no seeds: got %v", err)
	}
	r, err := Packing(context.Background(), PackingOptions{Trace: dir, Seeds: 1, Workloads: []string{"b"}, Rules: []string{"fgd", "random", "fgd"}})
	if err != nil || len(r.Workloads) != 1 || len(r.Workloads[0].Baselines) != 2 {
		t.Errorf("got %+v, %v", r, err)
	}
}

func TestPackingCancel(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	o := PackingOptions{Trace: writeOpenbDir(t, map[string]string{"node": nodesCSV, "a": manyPods()}), Seeds: 500}
	setWorkers(t, 2)
	last := 0
	o.Progress = func(done, _ int) {
		last = done
		if done == 3 {
			cancel()
		}
	}
	if _, err := Packing(ctx, o); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if last > 20 { // each worker may finish the run that it is in
		t.Errorf("%d more runs finished after cancellation at the third", last-3)
	}
}

// TestPackingPage has a pod list with a name that is HTML.
func TestPackingPage(t *testing.T) {
	files := map[string]string{"node": nodesCSV, "<b>&": podsCSV, "plain": podsCSV,
		"published": "workload,policy,allocation_percent_mean\nplain,FGD,90.5\nplain,Random,80\n"}
	r, err := Packing(context.Background(), PackingOptions{Trace: writeOpenbDir(t, files), Seeds: 2})
	if err != nil {
		t.Fatal(err)
	}
	var page bytes.Buffer
	if err := r.Page(true).Write(&page); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"&lt;b&gt;&amp;", "plain", "<td>90.50</td>", "upper bound", "&#43;9.50"} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %s", want)
		}
	}
	for _, bad := range []string{"<b>&", "<?xml", "<script", "src=", "@import"} {
		if strings.Contains(page.String(), bad) {
			t.Errorf("the page has %s", bad)
		}
	}
	text := r.Page(false).Sections[0]
	if !slices.Contains(text.Head, "best other") || !slices.Contains(text.Head, "our FGD") || slices.Contains(text.Head, "sd") {
		t.Errorf("columns: got %q", text.Head)
	}
	if want := "above published FGD: +9.50 points in the mean, +9.50 at the least (plain)"; text.Conclusions[0] != want {
		t.Errorf("last line: got %q, want %q", text.Conclusions[0], want)
	}
}

func TestSpread(t *testing.T) {
	for _, x := range []struct {
		xs   []float64
		want Spread
	}{{[]float64{5}, Spread{5, 0}}, {[]float64{1, 2, 3, 4}, Spread{2.5, 1.291}}, {[]float64{1, 1}, Spread{1, 0}}} {
		if got := spread(x.xs); got != x.want {
			t.Errorf("%v: got %+v, want %+v", x.xs, got, x.want)
		}
	}
}

// TestPackingOpenb checks that one seed reproduces the published experiment. Its threshold for gpupool is
// deliberately loose.
func TestPackingOpenb(t *testing.T) {
	hosttest.Long(t) // it places some 10,000 tasks twice
	openb := hosttest.Traces(t, "openb")
	r, err := Packing(context.Background(), PackingOptions{Trace: openb, Seeds: 1, Workloads: []string{"default"}})
	if err != nil {
		t.Fatal(err)
	}
	w := r.Workloads[0]
	t.Logf("%+v", w)
	if r.Hosts != 1213 || r.GPUs != 6212 || len(w.Published) != 6 {
		t.Errorf("%d hosts with %d GPUs, %d published figures", r.Hosts, r.GPUs, len(w.Published))
	}
	if fgd := w.Baselines["fgd"].Mean; fgd < w.Published["FGD"]-0.5 || fgd > w.Published["FGD"]+0.5 {
		t.Errorf("FGD: %.2f %%, published %.2f", fgd, w.Published["FGD"])
	}
	if w.Gpupool < 90 || w.Gpupool > w.UpperBound || w.UpperBound > 100 {
		t.Errorf("gpupool %.2f %%, upper bound %.2f", w.Gpupool, w.UpperBound)
	}
}

// setWorkers sets how many runs the test's benchmarks make at a time.
func setWorkers(t *testing.T, n int) {
	t.Helper()
	before := runtime.GOMAXPROCS(n)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
}
