package web_test

import (
	"fmt"
	"testing"
)

// BenchmarkChat measures how long a conversation takes to open, and to draw one more token, each with its layout. Run it with
// -benchtime 1x.
func BenchmarkChat(t *testing.B) {
	chromium(t)
	p := serve(t, "1x1xH100-80GB", "")
	p.addCanned("chat")
	b := open(t, p, desktop, p.token, "/chat")
	b.sees("Ask chat")
	for _, messages := range []int{100, 1000} {
		got := js[[]float64](b, fmt.Sprintf(`(async () => {
			const talk = gpupool.store.conversation, frame = requestAnimationFrame
			const visit = (path) => { history.pushState(null, '', path); dispatchEvent(new CustomEvent('gpupool:moved')) }
			const median = async (runs, prepare, act) => {
				const times = []
				for (let i = 0; i < runs; i++) {
					await prepare()
					const began = performance.now()
					await act()
					document.querySelector('.turns').scrollHeight
					times.push(performance.now() - began)
				}
				return times.sort((a, b) => a - b)[runs >> 1]
			}
			const rest = () => new Promise((done) => frame(() => setTimeout(done, 100)))
			talk.turns = Array.from({length: %d}, (_, i) => ({question: 'Question ' + i, model: 'chat', answer: %q, reasoning: '', state: 'done'}))
			const opening = await median(5, () => { visit('/pools'); return rest() }, () => visit('/chat'))
			const last = Object.assign(talk.turns.at(-1), {state: 'streaming'})
			const token = await median(21, rest, async () => {
				last.answer += ' more'
				let draw // The wait for a frame is not part of the drawing.
				window.requestAnimationFrame = (f) => { draw = f; return 1 }
				talk.onChange()
				window.requestAnimationFrame = frame
				draw?.()
				await null
			})
			await rest()
			return [opening, token, document.querySelector('.turn:last-child').textContent.split(' more').length - 1]
		})()`, messages/2, cannedAnswer))
		if got[2] != 21 {
			t.Errorf("%v of 21 tokens were drawn", got[2])
		}
		t.ReportMetric(got[0], fmt.Sprintf("ms-to-open-%d", messages))
		t.ReportMetric(got[1], fmt.Sprintf("ms/token-%d", messages))
	}
}
