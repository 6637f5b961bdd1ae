package serving

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"
)

// conditionsHeading is the column that gives a scenario's GPU, its RAM, its contexts and the time that counts.
const conditionsHeading = "conditions"

// TestDocsStateTheConditions compares that column with what each scenario simulates. docs/numbers.md has it in each row,
// and the simulator's page has it once for each other scenario. The README gives the RAM of its result.
func TestDocsStateTheConditions(t *testing.T) {
	t.Parallel()
	stated := map[string][]string{}
	isMain := map[string]bool{} // A main scenario has its conditions beside its results.
	for _, page := range []string{resultsPage, methodPage} {
		for _, r := range tableRows(readPage(t, page)) {
			if r.headings[0] != "scenario" {
				continue
			}
			name := strings.Trim(r.cells[0], "`")
			if i := slices.Index(r.headings, conditionsHeading); i >= 0 {
				stated[name] = append(stated[name], r.cells[i])
				isMain[name] = isMain[name] || slices.Contains(r.headings, "load")
			} else if page != methodPage {
				t.Errorf("%s:%d: %s lacks its conditions", page, r.line, name)
			}
			if i := slices.Index(r.headings, "load"); i >= 0 && strings.Contains(r.cells[i], "iB") {
				t.Errorf("%s:%d: %s gives its RAM in a column that is not checked", page, r.line, name)
			}
		}
	}
	for _, conditions := range stated["one-server-stock-even"] {
		requireText(t, readmePage, "The result assumes "+strings.Split(conditions, ", ")[1])
	}
	for _, r := range allRows() {
		isQuick := !r.takesHours() && isMain[r.Name]
		if r.Name == smallTrace || testing.Short() && !isQuick {
			continue
		}
		if want := r.conditions(t); !slices.Equal(slices.Compact(stated[r.Name]), []string{want}) {
			t.Errorf("the conditions of %s are %q, want %q", r.Name, stated[r.Name], want)
		}
	}
}

func (r row) conditions(t *testing.T) string {
	t.Helper()
	traffic, c, err := r.Generate(r.seeds[0])
	if err != nil {
		t.Fatal(err)
	}
	var contexts []int
	for _, m := range traffic.Models {
		contexts = append(contexts, m.Memory.ContextTokens>>10)
	}
	lengths := fmt.Sprint(slices.Max(contexts), "k")
	if slices.Min(contexts) < slices.Max(contexts) {
		lengths = fmt.Sprint(slices.Min(contexts), "-", lengths)
	}
	counted := fmt.Sprintf("minutes %.0f-%.0f", r.WarmUp.Minutes(), traffic.Length().Round(5*time.Minute).Minutes())
	if days := traffic.Length().Hours() / 24; days > 1 && r.WarmUp == 0 {
		counted = fmt.Sprintf("%.0f days", math.Ceil(days))
	}
	gpu := map[int64]string{h100MiB: "H100", 143771: "H200", 46068: "L40S", 24564: "RTX 4090", 97280: "RTX PRO 6000"}[c.deviceMiB()]
	if gpu == "" {
		t.Errorf("%s has a GPU that this test cannot name", r.Name)
	}
	return fmt.Sprintf("%s, %d GiB of RAM, %s tokens, %s", gpu, c.HostMiB>>10, lengths, counted)
}

// TestReadmeContextsAgreeWithScoreboard checks what the README and docs/numbers.md say that full contexts cost.
func TestReadmeContextsAgreeWithScoreboard(t *testing.T) {
	t.Parallel()
	all := readBothRecordings(t)
	_, full := all.extremes("one-server-newer-full", gpupool)
	_, short := all.extremes("one-server-newer-32k", gpupool)
	want := fmt.Sprintf("need **%g H100s at their full contexts** of up to 128k, and %g at 32k", full.held, short.held)
	requireText(t, readmePage, want)

	split := func(name string) string { return all.figures(name)["split by hand"][0] }
	requireText(t, resultsPage, fmt.Sprintf("need %g GPUs at their full contexts, where a split needs %s. At 32k tokens they need %g, where a split needs %s,",
		full.held, split("one-server-newer-full"), short.held, split("one-server-newer-32k")))
}
