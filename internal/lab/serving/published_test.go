package serving

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// TestDocsAgreeWithScoreboard checks each table row that names a scenario in backquotes, by the headings of its columns.
// In the README, every row of a table of results must name one, and each of its figures must have a known heading.
func TestDocsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all, published := readRecording(t, scoreboardFile), map[string]bool{}
	all.results = append(all.results, readRecording(t, baselinesFile).results...)
	for _, file := range []string{"docs/numbers.md", "README.md"} {
		text, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		for table := range strings.SplitSeq(string(text), "\n\n") {
			lines := strings.Split(strings.TrimSpace(table), "\n")
			headings := tableCells(lines[0])
			strict := file == "README.md" && len(headings) > 1 && headings[0] != "page"
			for _, line := range lines[min(2, len(lines)):] {
				_, name, _ := strings.Cut(line, "| `")
				name, _, _ = strings.Cut(name, "`")
				if _, worst := all.extremes(name, gpupool); worst.name != "" {
					published[name] = true
					all.checkCells(t, name, headings, tableCells(line), strict)
				} else if strict {
					t.Errorf("%s: this row names no scenario of the scoreboard: %s", file, line)
				}
			}
		}
	}
	for _, r := range allRows() {
		if !published[r.Name] && r.Name != smallTrace {
			t.Errorf("%s is not both on the scoreboard and in the docs", r.Name)
		}
	}
}

// TestReadmeSavingAgreesWithScoreboard checks the saving and its cost under the README's picture.
func TestReadmeSavingAgreesWithScoreboard(t *testing.T) {
	t.Parallel()
	all := readRecording(t, scoreboardFile)
	all.results = append(all.results, readRecording(t, baselinesFile).results...)
	text, err := os.ReadFile("../../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	figures := all.figures("one-server-stock-even")
	want := fmt.Sprintf("**%s H100s instead of the %s** that keep them all loaded, but the median answer takes %s.",
		figures["GPUs"][0], figures["static packing"][0], figures["median answer"][0])
	if !strings.Contains(strings.ReplaceAll(string(text), "\n", " "), want) {
		t.Errorf("README.md does not say: %s", want)
	}
}

// TestMainResultsAgreeWithScoreboard checks the savings in the first table of docs/numbers.md.
func TestMainResultsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	ours, baselines := readRecording(t, scoreboardFile), readRecording(t, baselinesFile)
	text, err := os.ReadFile("../../../docs/numbers.md")
	if err != nil {
		t.Fatal(err)
	}
	for link, name := range map[string]string{
		"(#forty-models-on-one-server)": "one-server-stock-even", "(#ordinary-servers)": "office-forty",
		"(#clusters)": "cluster-market", "(#gpus-held-without-a-limit)": "autoscaled-steady",
	} {
		_, r := ours.extremes(name, gpupool)
		_, split := baselines.extremes(name, splitByHand)
		want := fmt.Sprintf("| %.0f %% fewer GPUs", 100*(1-r.held/split.held))
		if r.held > split.held {
			want = fmt.Sprintf("| %.0f %% **more** GPUs", 100*(r.held/split.held-1))
		}
		_, rest, _ := strings.Cut(string(text), link)
		if line, _, _ := strings.Cut(rest, "\n"); !strings.Contains(line, want) {
			t.Errorf("%s: the recordings give %q, and the table has %q", name, want, line)
		}
	}
}

func tableCells(line string) (cells []string) {
	if strings.HasPrefix(line, "|") {
		for cell := range strings.SplitSeq(strings.Trim(line, "|"), "|") {
			cells = append(cells, strings.Trim(cell, " *"))
		}
	}
	return cells
}

func (all recording) checkCells(t *testing.T, name string, headings, cells []string, strict bool) {
	t.Helper()
	figures := all.figures(name)
	for i, heading := range headings {
		forms, known := figures[heading]
		switch {
		case known && !slices.Contains(forms, strings.ReplaceAll(cells[i], ",", "")):
			t.Errorf("%s: %s is %q in the docs, and %q in the recordings", name, heading, cells[i], forms)
		case !known && strict && heading != "scenario" && heading != "load":
			t.Errorf("%s: the column %q is not checked", name, heading)
		}
	}
}

// figures gives the worst of a scenario's seeds, in the forms that a cell may have, by the heading of its column.
func (all recording) figures(name string) map[string][]string {
	percent := func(x float64) string { return fmt.Sprintf("%.1f %%", x) }
	_, r := all.extremes(name, gpupool)
	_, static := all.extremes(name, staticPacking)
	_, lru := all.extremes(name, lruOnSameGPUs)
	figures := map[string][]string{
		"GPUs": {fmt.Sprint(r.gpus)}, "available": {fmt.Sprint(r.gpus)}, "needed": {fmt.Sprint(r.needed)},
		"held": {fmt.Sprintf("%.1f", r.held)}, "nodes": {fmt.Sprintf("%.1f", r.nodes)},
		"good": {percent(r.good)}, "from minute 0": {percent(r.fromStart)}, "worst kind": {percent(r.worstKind)},
		"failed": {fmt.Sprint(r.failed)}, "starts an hour": {fmt.Sprint(r.starts)},
		"gpupool":           {fmt.Sprintf("%.1f (%s)", r.held, percent(r.good))},
		"GPUs with gpupool": {fmt.Sprint(r.held)}, "on time": {percent(r.fromStart)},
		"median answer":     {fmt.Sprintf("%.1f s instead of %.1f", r.answer, static.answer)},
		"LRU on these GPUs": {percent(lru.good)},
	}
	if lru.held == 0 {
		figures["LRU on these GPUs"] = []string{"does not fit"}
	}
	for heading, policy := range map[string]string{
		"dedicated": dedicated, "static packing": staticPacking, "autoscaler for each model": perModelAutoscaler, "split by hand": splitByHand,
	} {
		_, b := all.extremes(name, policy)
		figures[heading] = []string{fmt.Sprint(b.held), fmt.Sprintf("%v (%s)", b.held, percent(b.good))}
	}
	return figures
}
