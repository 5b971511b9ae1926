// A guest's screen or serial line. Its output is one long answer, and each piece of input is a request.
const { guest, screen } = document.body.dataset
const box = document.querySelector('#screen'), note = document.querySelector('#note')

// Looks like the channel that noVNC expects.
class Line {
  binaryType = 'arraybuffer'; protocol = ''; readyState = 'connecting'
  onopen = null; onmessage = null; onclose = null; onerror = null
  #waiting = []; #sending = false; #end = new AbortController(); #id
  async open() {
    try {
      const answer = await fetch(`/machines/${guest}/console?screen=${screen}`, { method: 'POST', signal: this.#end.signal })
      this.#id = answer.headers.get('hafen-console')
      if (!this.#id) throw new Error(new DOMParser().parseFromString(await answer.text(), 'text/html').querySelector('h1').textContent)
      this.readyState = 'open'
      note.textContent = ''
      this.onopen?.()
      for (let reader = answer.body.getReader(), piece; !(piece = await reader.read()).done;) this.onmessage({ data: piece.value.slice().buffer })
      note.textContent = 'The connection has ended.'
    } catch (error) { note.textContent = error.message }
    this.readyState = 'closed'
    this.onclose?.({ code: 1000 })
    document.querySelector('#again').hidden = false
  }
  // One request at a time, so that keys keep their order.
  async send(bytes) {
    this.#waiting.push(bytes.slice())
    if (this.#sending) return
    this.#sending = true
    while (this.#waiting.length) {
      const sent = await fetch(`/keys/${this.#id}`, { method: 'POST', body: new Blob(this.#waiting.splice(0)) }).catch(() => null)
      if (!sent?.ok) this.close()
    }
    this.#sending = false
  }
  close() { this.#end.abort(new Error('The connection has ended.')) }
}

const line = new Line()
const press = (id, act) => document.querySelector(id)?.addEventListener('click', act)
press('#again', () => location.reload())
press('#full', () => box.requestFullscreen())
if (screen === 'true') {
  const { default: RFB } = await import('/vendor/novnc.js')
  const viewer = Object.assign(new RFB(box, line), { scaleViewport: true, background: 'transparent' })
  press('#reset', () => viewer.sendCtrlAltDel())
} else {
  const terminal = new Terminal({ rows: 25, cols: 80, fontSize: 13, theme: { background: '#0d1013' } })
  terminal.open(box)
  terminal.onData(text => line.readyState === 'open' && line.send(new TextEncoder().encode(text)))
  line.onmessage = ({ data }) => terminal.write(new Uint8Array(data))
  terminal.focus()
}
addEventListener('keydown', event => {
  if (event.ctrlKey && event.altKey && event.key === 'Escape') document.querySelector('#full').focus()
}, true)
line.open()
