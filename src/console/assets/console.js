// Enhances the pages of the console with live updates, dialogs, dragging and keyboard shortcuts. Every control is a
// link or a form that also works without this script. The server renders all HTML, and the script only inserts it.
'use strict'
const findOne = (selector, root = document) => root.querySelector(selector)
const findAll = (selector, root = document) => [...root.querySelectorAll(selector)]
const parseHtml = html => new DOMParser().parseFromString(html, 'text/html')
const formFields = form => new URLSearchParams(new FormData(form))
// Listens on the window, so that the handler also covers elements that are inserted later.
const onEvent = (type, selector, handler) => addEventListener(type, event => {
  const element = event.target.closest?.(selector)
  if (element) handler(event, element)
})
document.documentElement.classList.add('script')

// Makes `current` equal to `updated`. Only what differs is changed, which keeps focus, selections and open menus.
function patchNode(current, updated) {
  if (current.isEqualNode(updated)) return
  if (current.nodeName !== updated.nodeName || !current.attributes || current.id !== updated.id) {
    return current.replaceWith(updated)
  }
  for (const { name } of [...current.attributes]) {
    if (name !== 'open' && !updated.hasAttribute(name)) current.removeAttribute(name)
  }
  for (const { name, value } of updated.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value)
  }
  const currentChildren = [...current.childNodes]
  const updatedChildren = [...updated.childNodes]
  for (const [index, child] of updatedChildren.entries()) {
    if (currentChildren[index]) patchNode(currentChildren[index], child)
    else current.append(child)
  }
  for (const child of currentChildren.slice(updatedChildren.length)) child.remove()
}

function updateElementsFrom(page, ...selectors) {
  for (const selector of selectors) {
    if (findOne(selector) && findOne(selector, page)) patchNode(findOne(selector), findOne(selector, page))
  }
}

let latestRequestNumber = 0
// Returns no page if the node does not answer, or if a later request has begun in the meantime.
async function fetchPage(url, options) {
  const requestNumber = ++latestRequestNumber
  const page = await fetch(url, options)
    .then(response => response.text())
    .then(parseHtml, () => showToast('The node does not respond'))
  return requestNumber === latestRequestNumber ? page : null
}

// Shows a message for a few seconds. Screen readers get it through the live region `#news`.
function showToast(text) {
  findOne('.said')?.remove()
  const toast = Object.assign(document.createElement('div'), { className: 'said', textContent: text, ariaHidden: true })
  document.body.append(toast)
  findOne('#news').textContent = text
  setTimeout(() => toast.remove(), 4000)
}
const flashMessage = findOne('.said')
setTimeout(() => {
  if (!flashMessage?.matches(':hover, :focus-within')) flashMessage?.remove()
}, 15000)

// ---- Live updates.
let eventStream
let lastEventMs = Date.now()
// While the user moves a service in the placement table: its row, the cells it may go to, and the selected one.
let activeMove
// An update that arrived during a move. It is shown when the move ends.
let deferredPage
function showPage(page) {
  if (activeMove) {
    deferredPage = page
    return
  }
  const previousKey = findOne('#main').dataset.announcementKey
  updateElementsFrom(page, '#main')
  const { title, announcementKey } = findOne('#main').dataset
  document.title = title + document.body.dataset.titleSuffix
  if (announcementKey !== previousKey) findOne('#news').textContent = title
}
// Over HTTP/1.1, as behind some proxies, all tabs share six connections. Streams would use them up, so the page polls.
const poll = performance.getEntriesByType('navigation')[0]?.nextHopProtocol === 'http/1.1'
// A hidden tab closes its stream, because the number of streams is limited, and each costs the node time.
function reconnectEventStream() {
  eventStream?.close()
  if (document.hidden || !findOne('#stamp')) return
  eventStream = new EventSource('/live?' + new URLSearchParams({ page: location.pathname + location.search, poll }))
  eventStream.addEventListener('main', event => showPage(parseHtml(event.data)))
  // `#stamp` is the line that says how recent the page is. The server sends it every few seconds.
  eventStream.addEventListener('stamp', event => {
    lastEventMs = Date.now()
    updateElementsFrom(parseHtml(event.data), '#stamp')
  })
  eventStream.addEventListener('end', () => {
    eventStream.close()
    if (!findOne('#edit')) return location.assign('/login')
    findOne('#apply').disabled = true
    showToast('Your session has ended. Sign in again in another tab')
  })
}
document.addEventListener('visibilitychange', reconnectEventStream)
reconnectEventStream()
setInterval(() => {
  const ageSeconds = Math.round((Date.now() - lastEventMs) / 1000)
  if (ageSeconds < 5 || !eventStream) return
  findOne('#stamp').classList.add('old')
  findOne('#age').textContent = `${ageSeconds} s old`
  if (ageSeconds % 10 === 0 && eventStream.readyState === EventSource.CLOSED) reconnectEventStream()
}, 1000)

// ---- Actions. The form opens in a dialog, and its plan is fetched again whenever an option changes.
async function openActionDialog(url) {
  const page = await fetchPage(url)
  if (!page) return
  if (!findOne('#act', page) || findOne('main #act')) return location.assign(url)
  findOne('.said')?.remove()
  findOne('dialog').replaceChildren(findOne('#act', page))
  findOne('dialog').showModal()
  findOne('dialog [name=reason]').focus()
}
onEvent('click', 'a[href^="/act?"]', (event, link) => { event.preventDefault(); openActionDialog(link.href) })
onEvent('click', 'dialog .leave', event => { event.preventDefault(); findOne('dialog').close() })
onEvent('change', '#act :is(select, [type=checkbox])', async (_, field) => {
  const page = await fetchPage('/act?' + formFields(field.form))
  if (page) updateElementsFrom(page, '#act')
})

// ---- Moving a service. The user drags its icon, or presses M, arrow keys and Enter. Both open the action's dialog.
const nodeCells = row => findAll('.c', row)
const nodeOfCell = cell => findOne('#map').tHead.rows[0].cells[cell.cellIndex].dataset.node
function beginMove(row) {
  // For a service with a primary only the promoted role moves, and it may go to a node that runs a replica.
  const movedIcon = findOne('.lead', row) ? '.lead' : '.run'
  const destinations = nodeCells(row)
    .filter(cell => nodeOfCell(cell) && cell.matches('.may') && !findOne(movedIcon, cell))
  if (!destinations.length) return showToast(`No other node in this table can run ${row.dataset.moves}`)
  activeMove = { row, destinations }
  for (const cell of nodeCells(row)) cell.classList.toggle('target-not', !destinations.includes(cell))
}
function selectDestination(cell) {
  activeMove.selectedCell?.classList.remove('target')
  activeMove.selectedCell = cell
  cell?.classList.add('target')
}
function endMove(isConfirmed) {
  if (!activeMove) return
  const { row, selectedCell } = activeMove
  if (isConfirmed && selectedCell) {
    const query = new URLSearchParams({ operation: 'move', resource: row.dataset.moves, to: nodeOfCell(selectedCell) })
    openActionDialog('/act?' + query)
  }
  for (const cell of nodeCells(row)) cell.classList.remove('target', 'target-not')
  activeMove = null
  if (deferredPage) showPage(deferredPage)
  deferredPage = null
}
onEvent('dragstart', '[data-moves] .c', (_, cell) => beginMove(cell.parentNode))
onEvent('dragover', '#map .c', (event, cell) => {
  if (activeMove) selectDestination(activeMove.destinations.find(({ cellIndex }) => cellIndex === cell.cellIndex))
  if (activeMove?.selectedCell) event.preventDefault()
})
onEvent('drop', '#map', event => { event.preventDefault(); endMove(true) })
onEvent('dragend', '#map', () => endMove(false))
onEvent('focusout', '#map th', () => endMove(false))
onEvent('keydown', '#map tbody tr', (event, row) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return
  const columnStep = { ArrowLeft: -1, ArrowRight: 1 }[event.key]
  const rowStep = { ArrowUp: -1, ArrowDown: 1 }[event.key]
  if (event.key.toLowerCase() === 'm' && row.dataset.moves || activeMove && columnStep) {
    if (!activeMove) beginMove(row)
    if (!activeMove) return
    const { destinations, selectedCell } = activeMove
    selectDestination(destinations.at((destinations.indexOf(selectedCell) + (columnStep ?? 1)) % destinations.length))
    const node = nodeOfCell(activeMove.selectedCell)
    showToast(`Move ${row.dataset.moves} to ${node}? Arrow keys select a node, Enter shows the plan, Esc cancels`)
  } else if (activeMove && ['Enter', 'Escape'].includes(event.key)) {
    endMove(event.key === 'Enter')
  } else if (rowStep) {
    const serviceLinks = findAll('#map tbody th > a')
    serviceLinks[serviceLinks.indexOf(findOne('th a', row)) + rowStep]?.focus()
  } else {
    return
  }
  event.preventDefault()
})

// ---- The failover timeline. The server sends it when a step begins or ends. In between, the script moves the present.
let failoverClock
setInterval(() => {
  const chart = findOne('#failover')
  if (!chart || findOne('#stamp.old')) return
  const [fromMs, nowMs, toMs] = ['fromMs', 'nowMs', 'toMs'].map(name => Number(chart.dataset[name]))
  if (failoverClock?.nowMs !== nowMs) failoverClock = { nowMs, receivedAt: performance.now() }
  const presentMs = nowMs + performance.now() - failoverClock.receivedAt
  const percent = Math.min(100, 100 * (presentMs - fromMs) / (toMs - fromMs))
  for (const line of findAll('.now', chart)) for (const end of ['x1', 'x2']) line.setAttribute(end, `${percent}%`)
  for (const bar of findAll('.doing .did', chart)) {
    const [x, fullWidth] = ['x', 'width'].map(name => parseFloat(bar.previousElementSibling.getAttribute(name)))
    bar.setAttribute('width', `${Math.max(0, Math.min(fullWidth, percent - x))}%`)
  }
}, 250)

// ---- History. The user drags the slider of the timeline, or steps from event to event with the arrow keys.
async function previewPointInTime(url) {
  eventStream?.close()
  const page = await fetchPage(url)
  if (page) showPage(page)
  return page
}
async function goToPointInTime(url) {
  if (!await previewPointInTime(url)) return
  history.replaceState(null, '', url)
  findOne('#when').value = findOne('#when').defaultValue
  reconnectEventStream()
}
const urlOfSliderPosition = slider => slider.value === slider.max ? '/' : `/?time=${slider.value}`
onEvent('input', '#when', (_, slider) => previewPointInTime(urlOfSliderPosition(slider)))
onEvent('change', '#when', (_, slider) => goToPointInTime(urlOfSliderPosition(slider)))
onEvent('keydown', '#when', event => {
  const direction = { ArrowLeft: 'prev', ArrowDown: 'prev', ArrowRight: 'next', ArrowUp: 'next' }[event.key]
  if (!direction) return
  event.preventDefault()
  const link = findOne(`a[rel=${direction}]`)
  if (link) goToPointInTime(link.href)
})

// ---- Editor. The diff and the plan are fetched when typing pauses. Apply is disabled until the plan fits the text.
// The timer stays set after it has fired, and thereby also shows that the text has unsaved changes.
let planRefreshTimer
addEventListener('beforeunload', event => { if (planRefreshTimer) event.preventDefault() })
onEvent('submit', '#edit', () => { planRefreshTimer = null })
onEvent('input', '.editor textarea', (_, textarea) => {
  const lines = textarea.value.split('\n')
  const numbers = textarea.previousElementSibling
  numbers.textContent = lines.map((_, index) => Number(numbers.dataset.first) + index).join('\n')
  textarea.rows = Math.max(textarea.rows, lines.length + 1)
  textarea.scrollTop = 0
})
onEvent('input', '#edit :is(textarea, input:not([name=message]))', (_, field) => {
  findOne('#plan').ariaBusy = true
  findOne('#apply').disabled = true
  // Discard the answer to a request that is still under way, because it is for an older text.
  latestRequestNumber++
  clearTimeout(planRefreshTimer)
  planRefreshTimer = setTimeout(async () => {
    const page = await fetchPage(field.form.action, { method: 'POST', body: formFields(field.form) })
    if (!page) return
    if (findOne('#plan', page)) updateElementsFrom(page, '#difference', '#plan')
    else showToast(findOne('.refused p', page)?.textContent ?? 'The node refused this change')
  }, 500)
})

// ---- Escape or a click closes menus, `/` focuses the search field, and a click on a command copies it.
function closeMenus(event) {
  for (const menu of findAll('.menu[open]')) {
    const isClickElsewhere = event.type === 'click' && !findOne('summary', menu).contains(event.target)
    if (event.key === 'Escape' || isClickElsewhere) menu.open = false
  }
}
addEventListener('click', closeMenus)
addEventListener('keydown', event => {
  closeMenus(event)
  if (event.key !== '/' || event.target.matches('input, textarea, select')) return
  event.preventDefault()
  findOne('#go')?.focus()
})
onEvent('click', '.cmd', (_, command) => {
  navigator.clipboard?.writeText(command.textContent).then(() => showToast(`Copied: ${command.textContent}`))
})
