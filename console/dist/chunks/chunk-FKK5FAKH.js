import{A as n}from"./chunk-JVTREML7.js";function r({children:o}){return n("span",{class:"row-actions",children:o})}export{r as a};
