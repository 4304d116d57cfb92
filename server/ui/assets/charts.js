// Points the link of a chart at the time under the pointer, or at the event of a mark.

function aim({ target, clientX }) {
  const link = target.closest("a[data-from]");
  if (!link || !clientX) return;
  const [from, to, box] = [Number(link.dataset.from), Number(link.dataset.to), link.getBoundingClientRect()];
  const at = new Date(target.dataset.at ?? from + ((to - from) * (clientX - box.left)) / box.width);
  const url = new URL(link.href);
  url.searchParams.set("at", at.toISOString());
  Object.assign(link, { href: url, title: at.toLocaleString() });
}

document.addEventListener("pointermove", aim);
document.addEventListener("click", aim);
