// Every control is a link or a form without this script. It adds live change, dialogs, dragging and keys.
// The server sends finished pieces of the page; this only puts them in place.
'use strict'
const one = (query, of = document) => of.querySelector(query)
const all = (query, of = document) => [...of.querySelectorAll(query)]
const parse = html => new DOMParser().parseFromString(html, 'text/html')
const fields = form => new URLSearchParams(new FormData(form))
const on = (type, query, handle) => addEventListener(type, event => {
  const target = event.target.closest?.(query)
  if (target) handle(event, target)
})
document.documentElement.classList.add('script')

// Changes only what differs, so that focus, selections and open menus stay.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return
  if (old.nodeName !== fresh.nodeName || !old.attributes || old.id !== fresh.id) return old.replaceWith(fresh)
  for (const { name } of [...old.attributes]) if (name !== 'open' && !fresh.hasAttribute(name)) old.removeAttribute(name)
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value)
  const [was, is] = [[...old.childNodes], [...fresh.childNodes]]
  is.forEach((child, at) => was[at] ? patch(was[at], child) : old.append(child))
  was.slice(is.length).forEach(child => child.remove())
}

function take(page, ...ids) {
  for (const id of ids) if (one(id) && one(id, page)) patch(one(id), one(id, page))
}

// Null if the node does not answer, or if a later request has begun.
let requests = 0
async function load(url, options) {
  const number = ++requests
  const page = await fetch(url, options).then(answer => answer.text()).then(parse, () => say('The node does not answer'))
  return number === requests ? page : null
}

function say(text) {
  one('.said')?.remove()
  const box = Object.assign(document.createElement('div'), { className: 'said', textContent: text, ariaHidden: true })
  document.body.append(box)
  one('#news').textContent = text
  setTimeout(() => box.remove(), 4000)
}
const said = one('.said')
setTimeout(() => said?.matches(':hover, :focus-within') || said?.remove(), 15000)

// ---- Live. A connection carries four requests at a time, so a hidden tab closes its stream.
let stream, waiting, moving, heard = Date.now()
function show(page) {
  if (moving) return void (waiting = page)
  const previousKey = one('#main').dataset.announcementKey
  take(page, '#main')
  const { title, announcementKey } = one('#main').dataset
  document.title = title + document.body.dataset.titleSuffix
  if (announcementKey !== previousKey) one('#news').textContent = title
}
function listen() {
  stream?.close()
  if (document.hidden || !one('#stamp')) return
  stream = new EventSource('/live?' + new URLSearchParams({ page: location.pathname + location.search }))
  stream.addEventListener('main', event => show(parse(event.data)))
  stream.addEventListener('stamp', event => { heard = Date.now(); take(parse(event.data), '#stamp') })
  stream.addEventListener('end', () => {
    stream.close()
    if (!one('#edit')) return location.assign('/login')
    one('#apply').disabled = true
    say('Your session has ended. Sign in again in another tab')
  })
}
document.addEventListener('visibilitychange', listen)
listen()
setInterval(() => {
  const age = Math.round((Date.now() - heard) / 1000)
  if (age < 5 || !stream) return
  one('#stamp').classList.add('old')
  one('#age').textContent = `${age} s old`
  if (age % 10 === 0 && stream.readyState === EventSource.CLOSED) listen()
}, 1000)

// ---- Act: the form opens in a dialog, and its plan follows the choices.
async function ask(url) {
  const page = await load(url)
  if (!page) return
  if (!one('#act', page) || one('main #act')) return location.assign(url)
  one('.said')?.remove()
  one('dialog').replaceChildren(one('#act', page))
  one('dialog').showModal()
  one('dialog [name=reason]').focus()
}
on('click', 'a[href^="/act?"]', (event, link) => { event.preventDefault(); ask(link.href) })
on('click', 'dialog .leave', event => { event.preventDefault(); one('dialog').close() })
on('change', '#act :is(select, [type=checkbox])', async (_, field) => {
  const page = await load('/act?' + fields(field.form))
  if (page) take(page, '#act')
})

// ---- Move: drag a dot, or press M on a name, arrows, and Enter. Both end in the dialog.
const cells = row => all('.c', row)
const nodeOf = cell => one('#map').tHead.rows[0].cells[cell.cellIndex].dataset.node
function lift(row) {
  const hasRoles = one('.lead', row)
  const can = cells(row).filter(cell => nodeOf(cell) && cell.matches('.may') && !one(hasRoles ? '.lead' : '.run', cell))
  if (!can.length) return say(`No other node in the map can run ${row.dataset.moves}`)
  moving = { row, can }
  cells(row).forEach(cell => cell.classList.toggle('target-not', !can.includes(cell)))
}
function aim(cell) {
  moving.to?.classList.remove('target')
  moving.to = cell
  cell?.classList.add('target')
}
function release(goes) {
  if (!moving) return
  const { row, to } = moving
  if (goes && to) ask('/act?' + new URLSearchParams({ operation: 'move', resource: row.dataset.moves, to: nodeOf(to) }))
  cells(row).forEach(cell => cell.classList.remove('target', 'target-not'))
  moving = null
  if (waiting) show(waiting)
  waiting = null
}
on('dragstart', '[data-moves] .c', (_, cell) => lift(cell.parentNode))
on('dragover', '#map .c', (event, cell) => {
  if (moving) aim(moving.can.find(own => own.cellIndex === cell.cellIndex))
  if (moving?.to) event.preventDefault()
})
on('drop', '#map', event => { event.preventDefault(); release(true) })
on('dragend', '#map', () => release(false))
on('focusout', '#map th', () => release(false))
on('keydown', '#map tbody tr', (event, row) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return
  const sideways = { ArrowLeft: -1, ArrowRight: 1 }[event.key], down = { ArrowUp: -1, ArrowDown: 1 }[event.key]
  if (event.key.toLowerCase() === 'm' && row.dataset.moves || moving && sideways) {
    if (!moving) lift(row)
    if (!moving) return
    aim(moving.can.at((moving.can.indexOf(moving.to) + (sideways ?? 1)) % moving.can.length))
    say(`Move ${row.dataset.moves} to ${nodeOf(moving.to)}? Arrows choose, Enter shows the plan, Escape ends`)
  } else if (moving && ['Enter', 'Escape'].includes(event.key)) release(event.key === 'Enter')
  else if (down) {
    const names = all('#map tbody th a')
    names[names.indexOf(one('th a', row)) + down]?.focus()
  } else return
  event.preventDefault()
})

// ---- Back in time: pull the line, or go from moment to moment with the arrows.
async function travel(url) {
  stream?.close()
  const page = await load(url)
  if (page) show(page)
  return page
}
async function arrive(url) {
  if (!await travel(url)) return
  history.replaceState(null, '', url)
  one('#when').value = one('#when').defaultValue
  listen()
}
const pulled = line => line.value === line.max ? '/' : `/?time=${line.value}`
on('input', '#when', (_, line) => travel(pulled(line)))
on('change', '#when', (_, line) => arrive(pulled(line)))
on('keydown', '#when', event => {
  const way = { ArrowLeft: 'prev', ArrowDown: 'prev', ArrowRight: 'next', ArrowUp: 'next' }[event.key]
  if (way) event.preventDefault()
  if (way && one(`a[rel=${way}]`)) arrive(one(`a[rel=${way}]`).href)
})

// ---- Edit: difference and plan follow the last key. Apply is off until the plan belongs to the text.
let typing
addEventListener('beforeunload', event => { if (typing) event.preventDefault() })
on('submit', '#edit', () => { typing = null })
on('input', '#edit :is(textarea, input:not([name=message]))', (_, field) => {
  one('#plan').ariaBusy = one('#apply').disabled = true
  requests++
  clearTimeout(typing)
  typing = setTimeout(async () => {
    const page = await load(field.form.action, { method: 'POST', body: fields(field.form) })
    if (page) one('#plan', page) ? take(page, '#difference', '#plan') : say(one('h1', page)?.textContent ?? 'The node refuses this text')
  }, 500)
})

// ---- Menus close, `/` goes to the search field, and a click copies a command.
const shut = event => all('.menu[open]').forEach(menu => {
  if (event.key === 'Escape' || event.type === 'click' && !one('summary', menu).contains(event.target)) menu.open = false
})
addEventListener('click', shut)
addEventListener('keydown', event => {
  shut(event)
  if (event.key !== '/' || event.target.matches('input, textarea, select')) return
  event.preventDefault()
  one('#go')?.focus()
})
on('click', '.cmd', (_, code) => navigator.clipboard?.writeText(code.textContent).then(() => say(`Copied: ${code.textContent}`)))
