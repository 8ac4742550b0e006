// Applies the saved theme before the first paint. Without one, the system's setting applies.
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // The browser blocks storage.
}
