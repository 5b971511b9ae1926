// Shows the screen or the serial line of a guest. The guest's output arrives as one streaming response, and each piece
// of input is sent as a request of its own.
const { guest, screen } = document.body.dataset
const viewerElement = document.querySelector('#screen')
const statusElement = document.querySelector('#note')

// The connection to the guest's console. It has the interface of a WebSocket, which noVNC expects.
class ConsoleConnection {
  binaryType = 'arraybuffer'; protocol = ''; readyState = 'connecting'
  onopen = null; onmessage = null; onclose = null; onerror = null
  #unsentInput = []; #isSending = false; #abortController = new AbortController(); #consoleId
  async open() {
    try {
      const url = `/machines/${guest}/console?screen=${screen}`
      const response = await fetch(url, { method: 'POST', signal: this.#abortController.signal })
      this.#consoleId = response.headers.get('hafen-console')
      if (!this.#consoleId) {
        const errorPage = new DOMParser().parseFromString(await response.text(), 'text/html')
        throw new Error((errorPage.querySelector('.refused p') ?? errorPage.querySelector('h1')).textContent)
      }
      this.readyState = 'open'
      statusElement.textContent = ''
      this.onopen?.()
      const reader = response.body.getReader()
      for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
        this.onmessage({ data: chunk.value.slice().buffer })
      }
      statusElement.textContent = 'Disconnected.'
    } catch (error) { statusElement.textContent = error.message }
    this.readyState = 'closed'
    this.onclose?.({ code: 1000 })
    document.querySelector('#again').hidden = false
  }
  // Sends one request at a time, so that the keys arrive in the order in which they were typed.
  async send(bytes) {
    this.#unsentInput.push(bytes.slice())
    if (this.#isSending) return
    this.#isSending = true
    while (this.#unsentInput.length) {
      const body = new Blob(this.#unsentInput.splice(0))
      const response = await fetch(`/keys/${this.#consoleId}`, { method: 'POST', body }).catch(() => null)
      if (!response?.ok) this.close()
    }
    this.#isSending = false
  }
  close() { this.#abortController.abort(new Error('Disconnected.')) }
}

const connection = new ConsoleConnection()
const onClick = (selector, handler) => document.querySelector(selector)?.addEventListener('click', handler)
onClick('#again', () => location.reload())
onClick('#full', () => viewerElement.requestFullscreen())
if (screen === 'true') {
  const { default: RFB } = await import('/vendor/novnc.js')
  const viewer = Object.assign(new RFB(viewerElement, connection), { scaleViewport: true, background: 'transparent' })
  onClick('#reset', () => viewer.sendCtrlAltDel())
} else {
  const terminal = new Terminal({ rows: 25, cols: 80, fontSize: 13, theme: { background: '#0d1013' } })
  terminal.open(viewerElement)
  terminal.onData(text => connection.readyState === 'open' && connection.send(new TextEncoder().encode(text)))
  connection.onmessage = ({ data }) => terminal.write(new Uint8Array(data))
  terminal.focus()
}
// The viewer captures all other keys, so this combination moves the focus out of it.
addEventListener('keydown', event => {
  if (event.ctrlKey && event.altKey && event.key === 'Escape') document.querySelector('#full').focus()
}, true)
connection.open()
