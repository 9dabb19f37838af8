// Makes elements, and updates the page with them. Text from nodes enters the page only as text nodes.

const byId = (id) => document.getElementById(id);

function element(name, text, className) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (className) made.className = className;
  return made;
}

// The content as a link to the page of another node, or as it is if the address is no web address.
function linked(url, ...content) {
  if (!/^https?:\/\//i.test(url)) return content;
  const link = element("a");
  link.href = url.replace(/\/*$/, "/");
  link.rel = "noreferrer";
  link.append(...content);
  return [link];
}

// Gives an item of a list a name, by which `update` finds it again when other items come and go.
function keyed(key, item) {
  item.dataset.key = key;
  return item;
}

// Makes the children of `parent` equal to `wanted`, and touches only what differs. Replacing or moving a node
// would end the reader's selection, focus or click, and a screen reader would read the node again.
function update(parent, wanted) {
  const unused = [...parent.childNodes];
  const kept = wanted.map((node) => {
    const place = unused.findIndex((old) => old.nodeName === node.nodeName && old.dataset?.key === node.dataset?.key);
    return place < 0 ? node : updated(unused.splice(place, 1)[0], node);
  });
  for (const node of unused) node.remove();
  kept.forEach((node, place) => {
    if (parent.childNodes[place] !== node) parent.insertBefore(node, parent.childNodes[place] ?? null);
  });
}

function updated(old, wanted) {
  if (old.isEqualNode(wanted)) return old;
  if (old.nodeType === Node.TEXT_NODE) {
    old.data = wanted.data;
    return old;
  }
  for (const name of old.getAttributeNames()) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  update(old, [...wanted.childNodes]);
  return old;
}

// Sets the text of a line of the page. The style hides an empty line.
function say(id, text, className) {
  update(byId(id), text ? [document.createTextNode(text)] : []);
  if (className) byId(id).className = className;
}
