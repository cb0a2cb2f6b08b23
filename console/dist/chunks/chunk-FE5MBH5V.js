import{E as n}from"./chunk-62BXYGPN.js";function r({children:o}){return n("span",{class:"row-actions",children:o})}export{r as a};
