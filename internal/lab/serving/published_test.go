package serving

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The pages that publish the recordings, from the top of the repository.
const (
	readmePage  = "README.md"
	resultsPage = "docs/numbers.md"
	methodPage  = "internal/lab/serving/README.md"
)

func readPage(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile("../../../" + page)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// requireText fails unless a page has this text, however its lines are wrapped.
func requireText(t *testing.T, page, want string) {
	t.Helper()
	if !strings.Contains(strings.Join(strings.Fields(readPage(t, page)), " "), want) {
		t.Errorf("%s does not say: %s", page, want)
	}
}

func readBothRecordings(t *testing.T) recording {
	t.Helper()
	all := readRecording(t, scoreboardFile)
	all.results = append(all.results, readRecording(t, baselinesFile).results...)
	return all
}

// TestDocsAgreeWithScoreboard checks every cell of each table of scenarios, by the heading of its column. The README may
// have no table, so that none of its figures goes unchecked.
func TestDocsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all := readBothRecordings(t)
	published := map[string]bool{}
	for _, r := range tableRows(readPage(t, readmePage)) {
		t.Errorf("%s:%d: a table of results belongs in %s", readmePage, r.line, resultsPage)
	}
	for _, page := range []string{resultsPage, methodPage} {
		for _, r := range tableRows(readPage(t, page)) {
			name := strings.Trim(r.cells[0], "`")
			if _, worst := all.extremes(name, gpupool); worst.name != "" {
				published[name] = true
				for i, heading := range r.headings {
					if why := all.objectionToCell(name, heading, r.cells[i]); why != "" {
						t.Errorf("%s:%d: column %d (%s) of %s %s", page, r.line, i+1, heading, name, why)
					}
				}
			} else if r.headings[0] == "scenario" {
				t.Errorf("%s:%d: %s is no scenario of the scoreboard", page, r.line, name)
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
	figures := readBothRecordings(t).figures("one-server-stock-even")
	requireText(t, readmePage, fmt.Sprintf("**%s H100s instead of the %s** that keep them all loaded, but the median answer takes %s.",
		figures["GPUs with gpupool"][0], figures["static packing"][0], figures["median answer"][0]))
	requireText(t, readmePage, fmt.Sprintf("Swapping that you could build yourself needs %s.", figures["split by hand"][0]))
}

// TestCostsAgreeWithScoreboard checks the median answers, and the good requests with the warm-up, that the pages give
// below their tables.
func TestCostsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all := readBothRecordings(t)
	withWarmUp := func(name string) string { return all.figures(name)["from minute 0"][0] }
	answer := func(name string) string { return all.figures(name)["median answer"][0] }
	requireText(t, resultsPage, fmt.Sprintf("Including the warm-up, %s of the first row's requests are good.", withWarmUp("one-server-stock-even")))
	requireText(t, resultsPage, fmt.Sprintf("In the first row, the median answer takes %s with static packing", answer("one-server-stock-even")))
	for _, want := range []string{
		fmt.Sprintf("Including the warm-up, %s and %s of", withWarmUp("one-server-newer-full"), withWarmUp("one-server-newer-32k")),
		fmt.Sprintf("takes %s in the first row, and %s in the second.", answer("office-forty"), answer("office-two-4090")),
		fmt.Sprintf("In `autoscaled-steady`, %s of the requests are good including the warm-up, and the median answer takes %s with",
			withWarmUp("autoscaled-steady"), answer("autoscaled-steady")),
	} {
		requireText(t, methodPage, want)
	}
}

// TestMainResultsAgreeWithScoreboard checks the savings in the first table of docs/numbers.md.
func TestMainResultsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all := readBothRecordings(t)
	rows := tableRows(readPage(t, resultsPage))
	for link, name := range map[string]string{
		"#forty-models-on-one-server)": "one-server-stock-even", "#offices)": "office-forty",
		"#clusters)": "cluster-market", "#rented-gpus)": "autoscaled-steady",
	} {
		_, ours := all.extremes(name, gpupool)
		_, split := all.extremes(name, splitByHand)
		if !ours.reachesGoal() || !split.reachesGoal() {
			t.Errorf("%s: a saving needs two results that reach the goal, got\n%s\n%s", name, ours, split)
		}
		want := "the same number of GPUs"
		if ours.held < split.held {
			want = fmt.Sprintf("%.0f %% fewer GPUs", 100*(1-ours.held/split.held))
		} else if ours.held > split.held {
			want = fmt.Sprintf("%.0f %% **more** GPUs", 100*(ours.held/split.held-1))
		}
		i := slices.IndexFunc(rows, func(r tableRow) bool { return strings.Contains(r.cells[0], link) })
		if i < 0 {
			t.Fatalf("no row of %s links to %s", resultsPage, link)
		}
		if got, _, _ := strings.Cut(rows[i].cells[2], ","); got != want {
			t.Errorf("%s:%d: column 3 of %s is %q, want %q", resultsPage, rows[i].line, name, got, want)
		}
	}
}

func TestCountThatMissesItsGoalIsNotPublished(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		policy, heading, cell string
		good, failed          float64 // of the worse seed
		accepted              bool
	}{
		{gpupool, "GPUs with gpupool", "4", 95, 0, true},
		{gpupool, "GPUs with gpupool", "4", 94.6, 0, false},
		{gpupool, "GPUs with gpupool", "4", 99, 1, false},
		{gpupool, "fewest GPUs", "4", 94.6, 0, false},
		{gpupool, "GPUs tested", "4", 94.6, 0, true},
		{splitByHand, "split by hand", "4", 94.6, 0, false},
		{splitByHand, "split by hand", "4 (94.6 %)", 94.6, 0, true},
	} {
		better := result{name: "row", policy: c.policy, gpus: 4, held: 4, good: 100}
		worse := better
		worse.good, worse.failed = c.good, c.failed
		why := recording{results: []result{better, worse}}.objectionToCell("row", c.heading, c.cell)
		unittest.Equal(t, fmt.Sprintf("%+v is accepted", c), why == "", c.accepted)
	}
}

// tableRow is a row in the body of a Markdown table.
type tableRow struct {
	line            int
	headings, cells []string
}

func tableRows(text string) (rows []tableRow) {
	var headings []string
	for i, line := range strings.Split(text, "\n") {
		switch cells := tableCells(line); {
		case cells == nil || headings == nil: // A table ends or begins.
			headings = cells
		case cells[0] != "---":
			rows = append(rows, tableRow{i + 1, headings, cells})
		}
	}
	return rows
}

func tableCells(line string) (cells []string) {
	if strings.HasPrefix(line, "|") {
		for cell := range strings.SplitSeq(strings.Trim(line, "|"), "|") {
			cells = append(cells, strings.Trim(cell, " *"))
		}
	}
	return cells
}

func (r result) reachesGoal() bool { return r.good >= 100*GoodputGoal && r.failed == 0 }

// countedPolicies gives the policy of each column in which a bare number claims that so many GPUs suffice.
func countedPolicies() map[string]string {
	return map[string]string{
		"GPUs with gpupool": gpupool, "dedicated": dedicated, "static packing": staticPacking,
		"autoscaler for each model": perModelAutoscaler, "split by hand": splitByHand,
	}
}

// objectionToCell returns why a cell of a scenario's row may not be published, or "".
func (all recording) objectionToCell(name, heading, cell string) string {
	if slices.Contains([]string{"scenario", "load", "bound", conditionsHeading}, heading) { // These are not recorded.
		return ""
	}
	forms, known := all.figures(name)[heading]
	if !known {
		return "has a heading that this test does not know"
	}
	hasShare := strings.HasSuffix(cell, "%)")
	if policy, isCount := countedPolicies()[heading]; isCount && !hasShare {
		if _, r := all.extremes(name, policy); !r.reachesGoal() {
			return fmt.Sprintf("is a count that misses its goal: %.1f %% of requests are good, and %.0f fail", r.good, r.failed)
		}
	}
	want := forms[0]
	if hasShare {
		want = forms[len(forms)-1]
	}
	if strings.ReplaceAll(cell, ",", "") != want {
		return fmt.Sprintf("is %q, want %q", cell, want)
	}
	return ""
}

// figures gives the worst of a scenario's seeds, by the heading of its column. A count of GPUs has a second form, with its
// share of good requests.
func (all recording) figures(name string) map[string][]string {
	percent := func(x float64) string { return fmt.Sprintf("%.1f %%", x) }
	_, r := all.extremes(name, gpupool)
	_, static := all.extremes(name, staticPacking)
	_, lru := all.extremes(name, lruOnSameGPUs)
	figures := map[string][]string{
		"GPUs tested": {fmt.Sprint(r.gpus)}, "needed": {fmt.Sprint(r.needed)},
		"held": {fmt.Sprintf("%.1f", r.held)}, "nodes": {fmt.Sprintf("%.1f", r.nodes)},
		"good": {percent(r.good)}, "worst kind": {percent(r.worstKind)},
		"from minute 0": {percent(r.fromStart)},
		"failed":        {fmt.Sprint(r.failed)}, "starts an hour": {fmt.Sprint(r.starts)},
		"median answer":     {fmt.Sprintf("%.1f s instead of %.1f", r.answer, static.answer)},
		"LRU on these GPUs": {percent(lru.good)},
	}
	figures["good in the worst group"] = figures["worst kind"]
	figures["median answer, against static packing"] = figures["median answer"]
	if lru.name == "" {
		figures["LRU on these GPUs"] = []string{"not run"}
	} else if lru.held == 0 {
		figures["LRU on these GPUs"] = []string{"does not fit"}
	}
	for heading, policy := range countedPolicies() {
		_, x := all.extremes(name, policy)
		figures[heading] = []string{fmt.Sprint(x.held), fmt.Sprintf("%v (%s)", x.held, percent(x.good))}
	}
	return figures
}
